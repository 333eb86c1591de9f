"""Compares a worker's rules for keys, reads and streams with those that its namespace declares. No IO.

api/vectors/request-rules.json has the cases that the mesh and all SDKs decide alike.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from typing import NamedTuple

from meshkit import v1
from meshkit._errors import MeshError, invalid
from meshkit.asgi._syntax import parse_pattern, parse_place

Texts = tuple[str, ...]

# This text stands for an empty list. It is no rule: no place has this name, and a method is in upper case.
_NONE = "none"
_KEYS_MAX = 16
_PATTERNS_MAX = 64
_RULE_BYTES_MAX = 256
_TOTAL_BYTES_MAX = 8192
_CONTROL = re.compile(r"[\x00-\x1f\x7f-\x9f]")
# Unicode's list, which the mesh trims. Python's own has four more control characters.
_WHITE_SPACE = "\t\n\v\f\r \x85\xa0\u1680\u2028\u2029\u202f\u205f\u3000" + "".join(map(chr, range(0x2000, 0x200B)))


class RuleLists(NamedTuple):
    """Canonical texts. Each list stands alone, and an empty one declares nothing."""

    keys: Texts = ()
    reads: Texts = ()
    streams: Texts = ()

    @staticmethod
    def of_options(key: str | Sequence[str], reads: str | Sequence[str], streams: str | Sequence[str]) -> RuleLists:
        """Accepts exactly the rules that the mesh accepts. Raises MeshError for the others."""
        lists = RuleLists(
            _canonical("key", key, parse_place, _KEYS_MAX),
            _canonical("reads", reads, parse_pattern, _PATTERNS_MAX),
            _canonical("streams", streams, parse_pattern, _PATTERNS_MAX),
        )
        if sum(len(rule.encode()) for rules in lists for rule in rules) > _TOTAL_BYTES_MAX:
            raise invalid(f"cannot use key, reads and streams: together they exceed {_TOTAL_BYTES_MAX} bytes")
        return lists

    @staticmethod
    def declared_by(namespace: v1.Namespace) -> RuleLists:
        rules = namespace.requests
        return RuleLists(tuple(rules.keys), tuple(rules.reads), tuple(rules.streams))

    def to_message(self) -> v1.RequestRules:
        return v1.RequestRules(keys=self.keys, reads=self.reads, streams=self.streams)


def rules_at_start(namespace: str, declared: RuleLists, own: RuleLists, has_one_shard: bool) -> RuleLists:
    """Returns the rules that a new worker uses. Raises MeshError if its own contradict the declared ones.

    A fixed namespace that `has_one_shard` needs no key rule, because all its requests have the same owner.
    """
    if declared.keys and not _is_prefix(own.keys, declared.keys):
        raise _contradiction(namespace, "key", own.keys, declared.keys)
    if declared.reads and not set(own.reads) <= set(declared.reads):
        raise _contradiction(namespace, "reads", own.reads, declared.reads)
    if declared.streams and not set(own.streams) <= set(declared.streams):
        raise _contradiction(namespace, "streams", own.streams, declared.streams)

    if not declared.keys and not own.keys and not has_one_shard:
        hint = f'declare one with `mesh namespaces policy {namespace} --key path:2`, or pass key="path:2"'
        hint += ". Only a namespace that was created with `--shards 1` needs none"
        raise invalid(f"cannot serve namespace {namespace}: no rule says where the key of a request is", hint)
    return rules_after_change(declared, own, own.keys)


def rules_after_change(declared: RuleLists, own: RuleLists, present_keys: Texts) -> RuleLists:
    """Returns the rules that a running worker uses.

    An appended key rule only gives a key to requests that had none. With any other change, a running request and a new
    one for the same data could have different keys. The mesh gives no shard to a worker that keeps outdated keys.
    """
    keys = declared.keys if _is_prefix(present_keys, declared.keys) else present_keys
    return RuleLists(keys, declared.reads or own.reads, declared.streams or own.streams)


def _is_prefix(part: Texts, whole: Texts) -> bool:
    return whole[: len(part)] == part


def _contradiction(namespace: str, option: str, own: Texts, declared: Texts) -> MeshError:
    detail = f"cannot use {option}={list(own)}: namespace {namespace} declares {list(declared)}"
    return MeshError("request_rules_differ", detail, f"leave out `{option}`, and the namespace's rules apply")


def _canonical(option: str, given: str | Sequence[str], parse: Callable[[str], object], count_max: int) -> Texts:
    texts = [given] if isinstance(given, str) else list(given)
    if len(texts) == 1 and texts[0].strip(_WHITE_SPACE) == _NONE:
        return ()

    rules: dict[str, None] = {}
    for text in texts:
        try:
            rules[str(parse(_trimmed(text)))] = None
        except ValueError as error:
            raise invalid(f"cannot use {option}={text!r:.80}", str(error)) from None

    if len(rules) > count_max:
        raise invalid(f"cannot use {option}=[…] with {len(rules)} rules", f"give at most {count_max}")
    return tuple(rules)


def _trimmed(text: str) -> str:
    rule = text.strip(_WHITE_SPACE)
    if _CONTROL.search(rule) or len(rule.encode()) > _RULE_BYTES_MAX:
        raise ValueError(f"a rule has at most {_RULE_BYTES_MAX} bytes, and no control characters")
    return rule
