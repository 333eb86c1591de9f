"""Prints every message of the contract as Google's json_format writes it, with every combination of its options.

Takes a descriptor set's path. Each output line is a JSON array: the message's name, its wire bytes, its JSON texts.
"""

import itertools
import json
import sys
from pathlib import Path
from typing import Any

from google.protobuf import descriptor_pb2, json_format, message_factory
from google.protobuf.descriptor import FieldDescriptor as Field

OPTIONS: dict[str, tuple[Any, Any]] = {
    "always_print_fields_with_no_presence": (False, True),
    "preserving_proto_field_name": (False, True),
    "use_integers_for_enums": (False, True),
    "unquote_int64_if_possible": (False, True),
}
# These options change only the layout, so they are not combined with each other.
LAYOUTS = ({"indent": 2}, {"indent": None, "sort_keys": True, "ensure_ascii": False})
SCALARS = {
    Field.TYPE_BOOL: True,
    Field.TYPE_STRING: ' Zoë "🦀"\n',
    Field.TYPE_BYTES: b"\xfb\xff",
    Field.TYPE_DOUBLE: 1e-7,
    Field.TYPE_FLOAT: 0.1,
    Field.TYPE_INT32: -(2**31),
    Field.TYPE_UINT32: 2**32 - 1,
    Field.TYPE_INT64: -(2**63),
    Field.TYPE_UINT64: 2**53 - 1,
}


def sample(field: Any, depth: int) -> Any:
    """Returns one value of a field's type."""
    if field.enum_type:
        return field.enum_type.values[-1].number
    if not field.message_type:
        return SCALARS[field.type]
    message: Any = message_factory.GetMessageClass(field.message_type)
    match field.message_type.full_name:
        case "google.protobuf.Timestamp" | "google.protobuf.Duration":
            return message(seconds=90, nanos=1)
        case "google.protobuf.Value":
            return message(number_value=100)
    return filled(message, depth - 1) if depth else message()


def filled(message: Any, depth: int) -> Any:
    """Returns a message with every field set, and its nested messages filled down to `depth`."""
    values: dict[str, Any] = {}
    for field in message.DESCRIPTOR.fields:
        if field.message_type and field.message_type.GetOptions().map_entry:
            key, value = (sample(part, depth) for part in field.message_type.fields)
            values[field.name] = {key: value}
        else:
            value = sample(field, depth)
            values[field.name] = [value] if field.is_repeated else value
    return message(**values)


def texts(message: Any) -> set[str]:
    return {
        json_format.MessageToJson(message, **dict(zip(OPTIONS, values, strict=True)), **layout)
        for values in itertools.product(*OPTIONS.values())
        for layout in LAYOUTS
    }


files = descriptor_pb2.FileDescriptorSet.FromString(Path(sys.argv[1]).read_bytes())
for name, message_class in message_factory.GetMessages(files.file).items():
    if name.startswith("meshkit."):
        for example in (message_class(), filled(message_class, depth=1)):
            print(json.dumps([name, list(example.SerializeToString()), sorted(texts(example))]))
