"""The proof that a peer's process has exited: the kernel frees a file lock only after its holder has ended.

A member locks a file that holds its secret. A sentinel or a successor that gets the lock reports the crash, and the
peer's shards move without waiting for its lease.
docs/reference/ownership-rules.md has the format, which the Rust SDK shares.
"""
