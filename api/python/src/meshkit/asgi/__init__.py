"""ASGI middleware that makes each worker process a peer, and serves each request at the owner of its key.

It needs the extra `meshkit[asgi]`. docs/services/python.md is its manual.
"""

try:
    from meshkit.asgi._key_cache import KeyCache
    from meshkit.asgi._middleware import Middleware
except ModuleNotFoundError as error:
    raise ImportError(f"cannot import meshkit.asgi: {error}; install the extra `meshkit[asgi]`") from error

__all__ = ["KeyCache", "Middleware"]
