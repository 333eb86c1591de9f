"""A member and a router of one service, for the end-to-end tests in `tests/e2e`.

Usage: service.py CONTEXT SERVICE. For each line of input it prints the mesh epochs of the member's claim and of the
router's confirmed route, or 0 for one that is missing.
"""

import logging
import sys

from meshkit import Member, NoOwner, Router


def routed_epoch(router: Router) -> int:
    try:
        owner = router.owner("key")
    except NoOwner:
        return 0
    return 0 if owner.believed else owner.token.mesh_epoch


def main(context: str, service: str) -> None:
    logging.basicConfig(level=logging.INFO)
    with (
        Member.join(service=service, endpoint="127.0.0.1:1", context=context) as member,
        Router.connect(service, context=context) as router,
    ):
        for _ in sys.stdin:
            claim = member.claim("key")
            print(claim.token.mesh_epoch if claim else 0, routed_epoch(router), flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
