"""Cache files: a SHA-256 checksum, then the payload. They are replaced atomically."""

import os
from hashlib import sha256
from pathlib import Path


def load(path: Path, salt: bytes, bytes_max: int) -> bytes | None:
    """Returns the payload, or None if the file is missing, damaged, too large or written with another salt."""
    try:
        # Opening a named pipe would block.
        if not path.is_file() or path.stat().st_size > bytes_max:
            return None
        with path.open("rb") as file:
            checksum, payload = file.read(32), file.read(bytes_max)
    except OSError:
        return None
    return payload if sha256(salt + payload).digest() == checksum else None


def store(path: Path, salt: bytes, payload: bytes, *, sync: bool) -> None:
    """Replaces the file. Raises OSError if that fails."""
    if path.exists() and not path.is_file():
        raise OSError("not a regular file")
    temporary = path.with_name(f"{path.name}.{os.urandom(6).hex()}.new")
    try:
        with temporary.open("xb") as file:
            file.write(sha256(salt + payload).digest() + payload)
            if sync:
                file.flush()
                os.fsync(file.fileno())
        temporary.replace(path)
    finally:
        temporary.unlink(missing_ok=True)
