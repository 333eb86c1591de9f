"""The keys of each recipe, and the means to read their stored values."""

import json
import re
import sqlite3
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import quote

from devmesh import run
from recipe_fleet import code_block

# Takes the recipe's folder and its keys, and returns the values of each key.
Reader = Callable[[Path, list[str]], list[list[str]]]

# Each of these programs prints the values in the named files, as one line of JSON for each file.
READ_YJS = """const Y = require("yjs");
for (const file of process.argv.slice(1)) {
  const document = new Y.Doc();
  Y.applyUpdate(document, fs.readFileSync(file));
  console.log(JSON.stringify(document.getArray("values")));
}"""
READ_CHAT = """for (const file of process.argv.slice(1)) {
  console.log(JSON.stringify(JSON.parse(fs.readFileSync(file)).map(({ text }) => text)));
}"""
READ_DUCKDB = """import duckdb, json, sys
for file in sys.argv[1:]:
    print(json.dumps([body for body, in duckdb.connect(file, read_only=True).execute("FROM events").fetchall()]))"""


def with_program(extension: str, *command: str) -> Reader:
    def read(folder: Path, keys: list[str]) -> list[list[str]]:
        files = [f"data/{quote(key)}.{extension}" for key in keys]
        return [json.loads(line) for line in run(*command, *files, cwd=folder).splitlines()]

    return read


def name_of(key: str) -> str:
    """Returns the agent's `{key}` for a key in ASCII."""
    return re.sub(r"[^a-z0-9-]", lambda character: f"_{ord(character[0]):02x}", key)


def read_sites(folder: Path, keys: list[str]) -> list[list[str]]:
    values = []
    for key in keys:
        with closing(sqlite3.connect(folder / f"data/{key}/site.db")) as database:
            values.append([body for (body,) in database.execute("SELECT body FROM notes")])
    return values


def read_notebooks(folder: Path, keys: list[str]) -> list[list[str]]:
    return [[file.read_text() for file in folder.glob(f"data/{name_of(key)}/files/*.txt")] for key in keys]


def read_carts(folder: Path, keys: list[str]) -> list[list[str]]:
    """Finds the carts in Tomcat's files, in which Java has written each string as plain text."""
    sessions = "\n".join(file.read_text("latin-1") for file in folder.glob("data/*.session"))
    carts = [re.findall(rf"{key}:((?: \[\w+\])+)", sessions) for key in keys]
    return [re.findall(r"\w+", "".join(of_key)) for of_key in carts]


@dataclass
class Store:
    read: Reader
    # The longest time for which an acknowledged write is only in memory, in seconds.
    unsaved: float = 0
    keys: int = 24
    # The keys that each instance must own after the scale-out to three. Only many keys spread evenly.
    share: int = 1
    # Every third key ends with this text, which needs escapes on its way.
    suffix: str = ""
    # The key that the recipe's page adds as an example, if a key must be added before its first request.
    example: str = ""

    def create_keys(self, folder: Path) -> list[str]:
        keys = [f"k{number}{'' if number % 3 else self.suffix}" for number in range(self.keys)]
        if self.example:
            commands = code_block("recipes.md", f"mkdir -p data/{self.example}")
            for key in keys:
                run("sh", "-ec", commands.replace(f"data/{self.example}", f"data/{name_of(key)}"), cwd=folder)
        return keys


STORES = {
    "documents": Store(with_program("yjs", "node", "-e", READ_YJS), unsaved=5),
    "boards": Store(with_program("yjs", "node", "-e", READ_YJS), unsaved=1, keys=100, share=25),
    "chat": Store(with_program("json", "node", "-e", READ_CHAT), keys=100, share=25),
    "notes": Store(with_program("json", "awk", "1"), suffix="-Zoë"),
    "tenants": Store(with_program("duckdb", ".venv/bin/python", "-c", READ_DUCKDB)),
    "sites": Store(read_sites, keys=8, example="acme"),
    "notebooks": Store(read_notebooks, keys=4, suffix="@example.com", example="ann"),
    "shop": Store(read_carts, unsaved=3),
}
