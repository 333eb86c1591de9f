"""Carries calls to the right node, by the rules of the Rust SDK (api/client/src/client).

`call` retries within one deadline, `target` chooses each endpoint, and `attempt` sends one request.
"""

import os

# While a watch is open, gRPC's fork handlers can crash a child, even one that never uses gRPC.
# gRPC reads this variable when it is first imported.
os.environ.setdefault("GRPC_ENABLE_FORK_SUPPORT", "0")
