"""Generates `meshkit.v1` and `meshkit._generated` from the contract: generate.py PROTO_DIR OUTPUT_DIR."""

import subprocess
import sys
import tempfile
from pathlib import Path

from client_methods import render_methods
from google.protobuf.descriptor_pb2 import FileDescriptorProto, FileDescriptorSet

HEADER = "# Generated from the MeshKit contract. Do not edit.\n"
PRIVATE = "meshkit/_generated/private.proto"

# protoc's own modules refuse any runtime older than protoc, so the wheel's bounds would depend on the build machine.
MODULE = """\
from google.protobuf import descriptor_pool as _pool
from google.protobuf.internal import builder as _builder
{imports}
DESCRIPTOR = _pool.Default().AddSerializedFile({descriptor!r})
_builder.BuildMessageAndEnumDescriptors(DESCRIPTOR, globals())
_builder.BuildTopDescriptorsAndMessages(DESCRIPTOR, __name__, globals())
"""


def protoc(*arguments: str) -> None:
    subprocess.run([sys.executable, "-m", "grpc_tools.protoc", *arguments], check=True)


def stem(proto: str) -> str:
    return proto.removesuffix(".proto") + "_pb2"


def module(proto: str) -> str:
    return stem(proto).replace("/", ".")


def strip_annotations(file: FileDescriptorProto) -> None:
    """Removes method options. Their definitions would clash with other packages in the shared descriptor pool."""
    file.ClearField("source_code_info")
    file.ClearField("extension")
    unused = ("google/api/", "google/protobuf/descriptor.proto", "meshkit/v1/options.proto")
    file.dependency[:] = [name for name in file.dependency if not name.startswith(unused)]
    for service in file.service:
        for method in service.method:
            method.ClearField("options")


def render_index(files: list[FileDescriptorProto]) -> str:
    lines = ['"""The messages and enums of the MeshKit API."""\n']
    for file in files:
        names = [message.name for message in file.message_type] + [enum.name for enum in file.enum_type]
        lines += [f"from {module(file.name)} import {name} as {name}\n" for name in names]
    return "".join(lines)


def render(contract: Path, scratch: Path) -> dict[str, str]:
    """Returns the text of each generated file by its path."""
    names = [*sorted(path.relative_to(contract).as_posix() for path in contract.glob("meshkit/v1/*.proto")), PRIVATE]
    if names == [PRIVATE]:
        raise SystemExit(f"cannot generate the API: {contract} has no .proto files; build in a whole checkout")

    descriptors = scratch / "descriptors"
    includes = (f"-I{contract}", f"-Imeshkit/_generated={Path(__file__).parent}")
    protoc(*includes, "--include_source_info", f"--descriptor_set_out={descriptors}", *names)
    parsed = FileDescriptorSet.FromString(descriptors.read_bytes())
    public = [file for file in parsed.file if file.name != PRIVATE]
    texts = {
        "meshkit/v1/__init__.py": render_index(public),
        "meshkit/_generated/__init__.py": "",
        "meshkit/_generated/methods.py": render_methods(public),
    }
    for file in parsed.file:
        strip_annotations(file)
        imports = "".join(f"import {module(name)} as _\n" for name in file.dependency)
        texts[f"{stem(file.name)}.py"] = MODULE.format(imports=imports, descriptor=file.SerializeToString())
    descriptors.write_bytes(parsed.SerializeToString())
    protoc(f"--descriptor_set_in={descriptors}", f"--pyi_out={scratch}", *names)
    return texts | {f"{stem(name)}.pyi": (scratch / f"{stem(name)}.pyi").read_text("utf-8") for name in names}


def main(contract: Path, output: Path) -> None:
    with tempfile.TemporaryDirectory() as scratch:
        texts = render(contract, Path(scratch))
    for name, text in texts.items():
        path = output / name
        path.parent.mkdir(parents=True, exist_ok=True)
        # Another process may be importing the old file.
        temporary = path.with_suffix(".new")
        temporary.write_text(HEADER + text, "utf-8")
        temporary.replace(path)


if __name__ == "__main__":
    main(Path(sys.argv[1]), Path(sys.argv[2]))
