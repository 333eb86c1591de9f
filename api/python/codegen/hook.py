"""Build hook: puts the generated code into wheels, and the contract into source distributions."""

import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface


class GenerateHook(BuildHookInterface[Any]):
    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        project = Path(self.root)
        root = project if (project / "proto").is_dir() else project.parent.parent
        licences = ("LICENSE", "NOTICE")
        self._scratch = tempfile.TemporaryDirectory()
        if self.target_name == "sdist":
            names = (*licences, "proto/meshkit", "proto/google")
            build_data["force_include"].update({str(root / name): name for name in names})
            return
        build_data["extra_metadata"].update({str(root / name): name for name in licences})
        output = project / "src" if version == "editable" else Path(self._scratch.name)
        subprocess.run([sys.executable, project / "codegen/generate.py", root / "proto", output], check=True)
        if version != "editable":
            build_data["force_include"][str(output / "meshkit")] = "meshkit"

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:
        self._scratch.cleanup()
