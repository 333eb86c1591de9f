"""Maps keys to shards, exactly as the nodes do."""

from hashlib import sha256
from struct import Struct

_new_hasher = sha256(b"meshkit.key\0").copy
_first_word = Struct(">Q").unpack_from


def shard_of(key: bytes | str, count: int) -> int:
    """Returns the shard of `key` in a namespace of `count` shards. Text is hashed as UTF-8."""
    hasher = _new_hasher()
    try:
        hasher.update(key.encode() if isinstance(key, str) else key)
    except TypeError:
        raise TypeError(f"a key must be bytes or str, not {type(key).__name__}") from None
    word: int = _first_word(hasher.digest())[0]
    return word * count >> 64
