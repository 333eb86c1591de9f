"""Fencing tokens."""

import re
from typing import NamedTuple


class Token(NamedTuple):
    """The right to serve a shard. The tokens of one shard only grow; compare them with `<`, or store `fence()`."""

    mesh_epoch: int
    shard_epoch: int

    @classmethod
    def parse(cls, text: str) -> "Token":
        """Parses the form that `str` returns, such as `1.42`. Raises ValueError for any other text."""
        match = re.fullmatch(r"([0-9]{1,20})\.([0-9]{1,20})", text)
        if not match or max(map(int, match.groups())) >= 1 << 64:
            raise ValueError(f"cannot parse fencing token {text[:48]!r}: expected MESH_EPOCH.SHARD_EPOCH, such as 1.42")
        return cls(int(match[1]), int(match[2]))

    def fence(self) -> str:
        """Returns 40 digits that sort as the tokens do, as text or as an exact number. 64 bits cannot hold them."""
        return f"{self.mesh_epoch:020}{self.shard_epoch:020}"

    def __str__(self) -> str:
        return f"{self.mesh_epoch}.{self.shard_epoch}"
