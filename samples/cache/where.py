#!/usr/bin/env python3
"""Prints where a key lives, and prints it again whenever that changes."""

import argparse
import signal
import sys
import time
from contextlib import suppress

from meshkit import MeshError, NoOwner, Owner, Router


def describe(key: str, owner: Owner) -> str:
    details = f"peer {owner.peer}, shard {owner.shard}, token {owner.token}" + (", believed" if owner.believed else "")
    return f"{key} lives on {owner.endpoints[0]} ({details})"


def follow(router: Router, key: str) -> None:
    previous = ""
    while True:
        try:
            line = describe(key, router.owner(key))  # a lookup in memory, with no request
        except NoOwner:
            line = f"{key} has no owner at the moment"
        if line != previous:
            print(line, flush=True)
        previous = line
        time.sleep(0.1)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("key")
    parser.add_argument("--service", default="orders")
    parser.add_argument("--once", action="store_true", help="wait up to 30 s for an owner, print it, and exit")
    args = parser.parse_args()
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)  # ends quietly in `| head`
    try:
        router = Router.connect(args.service)
        if args.once:
            print(router.call(args.key, lambda owner: describe(args.key, owner)))
        else:
            follow(router, args.key)
    except MeshError as error:
        sys.exit(f"cannot locate {args.key}: {error}")


if __name__ == "__main__":
    with suppress(KeyboardInterrupt):
        main()
