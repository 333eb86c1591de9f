"""Keeps the child of a fork from crashing, without changing how gRPC treats a fork.

After a fork, gRPC starts new threads in the child and fails the parent's open calls. To report a failure, it follows
a pointer into the stack of its polling thread, which the child does not have. If glibc has given that stack to one of
the new threads, the child crashes, even if it never uses gRPC. glibc reuses a stack only if it is large enough.
"""

import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager

# glibc's default stack size if the limit is "unlimited", and a multiple of every page size.
_STACK_BYTES_UNLIMITED = 2 << 20
_STEP_BYTES = 64 << 10

_lock = threading.Lock()


@contextmanager
def smaller_stack() -> Iterator[None]:
    """Gives threads that start in this block a stack just below the default size. A new channel may start the poller."""
    if sys.platform != "linux":
        yield
        return
    import resource  # Windows lacks it.

    limit = resource.getrlimit(resource.RLIMIT_STACK)[0]
    default = _STACK_BYTES_UNLIMITED if limit == resource.RLIM_INFINITY else limit
    with _lock:
        previous = threading.stack_size(max(default // _STEP_BYTES - 1, 1) * _STEP_BYTES)
        try:
            yield
        finally:
            threading.stack_size(previous)
