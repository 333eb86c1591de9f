"""The asyncio API. Each object belongs to the event loop that first uses it."""

from meshkit._client import AsyncClient as Client
from meshkit._member.member import AsyncMember as Member
from meshkit._router import AsyncRouter as Router

__all__ = ["Client", "Member", "Router"]
