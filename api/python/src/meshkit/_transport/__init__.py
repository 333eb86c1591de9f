"""Carries calls to the right node, by the rules of the Rust SDK (api/client/src/client).

`call` retries within one deadline, `target` chooses each endpoint, and `attempt` sends one request.
"""
