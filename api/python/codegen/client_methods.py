"""Renders one typed client method per RPC, for the asyncio client and the blocking client."""

import re
from collections.abc import Iterator

from google.protobuf.descriptor_pb2 import FileDescriptorProto, MethodDescriptorProto, ServiceDescriptorProto
from google.protobuf.unknown_fields import UnknownFieldSet

MODULE = """\
from __future__ import annotations

from collections.abc import AsyncGenerator, Generator
from typing import TYPE_CHECKING

from meshkit import v1
from meshkit._dispatch import AsyncDispatch, BlockingDispatch
from meshkit._transport.rpc import CallOptions, Rpc

if TYPE_CHECKING:
    from typing_extensions import Unpack

{constants}

class AsyncMethods(AsyncDispatch):{asynchronous}

class BlockingMethods(BlockingDispatch):{blocking}"""

METHOD = """
    {define} {name}(self, request: {request} | None = None, **options: Unpack[CallOptions]) -> {result}:
        {doc!r}
        return {dispatch}({constant}, request, options)
"""


def python_type(name: str) -> str:
    return name.removeprefix(".meshkit.")


def rpcs(files: list[FileDescriptorProto]) -> Iterator[tuple[str, MethodDescriptorProto, str]]:
    """Yields the path, the descriptor and the comment of every RPC that takes one request."""
    for file in files:
        comments = {tuple(place.path): place.leading_comments for place in file.source_code_info.location}
        for i, service in enumerate(file.service):
            for j, method in enumerate(service.method):
                if method.client_streaming:
                    continue
                place = (FileDescriptorProto.SERVICE_FIELD_NUMBER, i, ServiceDescriptorProto.METHOD_FIELD_NUMBER, j)
                comment = " ".join(comments[place].split()) or f"Calls {service.name}.{method.name}."
                yield f"/{file.package}.{service.name}/{method.name}", method, comment


def render_methods(files: list[FileDescriptorProto]) -> str:
    option_names = {option.number: option.name for file in files for option in file.extension}
    fields = {
        f"v1.{message.name}": {field.name: field for field in message.field}
        for file in files
        for message in file.message_type
    }
    constants = asynchronous = blocking = ""
    for path, method, doc in rpcs(files):
        name = re.sub(r"(?<!^)(?=[A-Z])", "_", method.name).lower()
        request, response = python_type(method.input_type), python_type(method.output_type)
        given = UnknownFieldSet(method.options)
        options = {option_names.get(given[i].field_number) for i in range(len(given)) if given[i].data}
        mutation, leader = "mutation" in options, bool(options & {"mutation", "leader"})
        constants += f"{name.upper()} = Rpc({path!r}, {request}, {response}, {mutation=}, {leader=})\n"
        variants = [(name, "_stream" if method.server_streaming else "_unary", response, doc)]
        if "next_cursor" in fields[response]:
            item = python_type(fields[response]["items"].type_name)
            variants.append((name.replace("list_", "iter_"), "_items", item, f"Yields the items of all pages. {doc}"))
        for variant, dispatch, result, text in variants:
            shared = {"name": variant, "request": request, "doc": text, "constant": name.upper()}
            is_unary = dispatch == "_unary"
            asynchronous += METHOD.format(
                define="async def" if is_unary else "def",
                result=result if is_unary else f"AsyncGenerator[{result}, None]",
                dispatch=f"await self.{dispatch}" if is_unary else f"self.{dispatch}",
                **shared,
            )
            blocking += METHOD.format(
                define="def",
                result=result if is_unary else f"Generator[{result}, None, None]",
                dispatch=f"self.{dispatch}",
                **shared,
            )
    return MODULE.format(constants=constants, asynchronous=asynchronous, blocking=blocking)
