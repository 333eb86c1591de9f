"""Hooks for schemathesis in the contract test.

The OpenAPI document describes one spelling of each value. A node also accepts the others in docs/reference/api/README.md.
"""

import re
from typing import Any
from urllib.parse import parse_qs, unquote, urlsplit

import schemathesis
from schemathesis.core.failures import AcceptedNegativeData

NUMBER = r"[+-]?(\d+\.?\d*|\.\d+)(e[+-]?\d+)?"
DURATION = r"0|\+?(p.*\d.*|\d+:\d+:[\d.,]+|([\d.,]+\s*[wdhms][a-z]*[\s,]*)+)"


def is_other_spelling(value: object, schema: Any, is_text: bool) -> bool:
    """Returns true if a scalar violates its schema only in its spelling. `is_text` is true outside the body."""
    text = str(value).strip().lower()
    is_integer = bool(re.fullmatch(NUMBER, text)) and float(text).is_integer()
    if words := schema.get("enum"):
        is_known = text.upper() in words or (is_integer and 0 <= float(text) <= len(words))
        return is_known and value not in words
    if "pattern" in schema:
        return bool(re.fullmatch(DURATION, text)) and not re.search(schema["pattern"], str(value))
    if schema.get("format") == "date-time":
        # A node also reads a date alone, and a time without an offset.
        return bool(re.fullmatch(r"\d{4}-\d\d-\d\d([t ][\d:.]+)?", text))
    if schema.get("type") == "integer" and is_integer:
        # The document's maximum is JSON's largest exact integer, but a node takes all 64 bits.
        if schema.get("maximum") == 2**53 - 1 and 2**53 <= float(text) <= 2**64:
            return True
        return str(value) != str(int(float(text))) if is_text else not isinstance(value, int)
    if schema.get("type") == "boolean" and is_text:
        return text in ("true", "false") and text != value
    return False


def has_other_spelling(value: object, schema: Any, document: Any, is_text: bool) -> bool:
    if "$ref" in schema:
        schema = document["components"]["schemas"][schema["$ref"].rsplit("/", 1)[1]]
    if isinstance(value, list):
        return any(has_other_spelling(item, schema.get("items", schema), document, is_text) for item in value)
    if isinstance(value, dict):
        properties, others = schema.get("properties", {}), schema.get("additionalProperties") or {}
        # In proto JSON, null means that the field is not given.
        return any(
            member is None or has_other_spelling(member, properties.get(name, others), document, is_text)
            for name, member in value.items()
        )
    return is_other_spelling(value, schema, is_text)


def is_blank(body: object) -> bool:
    """Returns true if a body has only JSON's whitespace. A node reads that as a request without fields."""
    sent = body.encode() if isinstance(body, str) else body
    return isinstance(sent, bytes) and sent.isspace() and not sent.strip(b" \t\r\n")


def filter_failure(context: object, failure: object, case: schemathesis.Case, response: Any) -> bool:
    """Drops the failure "accepted invalid data" if the request uses another documented spelling."""
    if not isinstance(failure, AcceptedNegativeData):
        return True
    document = case.operation.schema.raw_schema
    operation = document["paths"][case.operation.path][case.operation.method.lower()]
    body = operation["requestBody"]["content"]["application/json"]["schema"] if "requestBody" in operation else {}
    parameters = {item["name"]: item["schema"] for item in operation.get("parameters", []) if "name" in item}
    sent = parse_qs(urlsplit(response.request.url).query, keep_blank_values=True)
    sent |= {name: [unquote(str(value))] for name, value in (case.path_parameters or {}).items()}
    return not (
        is_blank(response.request.body)
        or any(len(values) > 1 and len(set(values)) == 1 for values in sent.values())
        or has_other_spelling(sent, {"properties": parameters}, document, is_text=True)
        or has_other_spelling(case.body, body, document, is_text=False)
    )


schemathesis.hook(filter_failure)
