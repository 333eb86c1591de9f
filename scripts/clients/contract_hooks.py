"""Hooks for schemathesis in the contract test."""

import schemathesis
from schemathesis.core.failures import AcceptedNegativeData


def has_null_member(value: object) -> bool:
    return isinstance(value, dict) and any(member is None or has_null_member(member) for member in value.values())


def filter_failure(context: object, failure: object, case: schemathesis.Case, response: object) -> bool:
    """Lets a node accept a null member. In proto JSON, null means that the field is not given."""
    return not (isinstance(failure, AcceptedNegativeData) and has_null_member(case.body))


schemathesis.hook(filter_failure)
