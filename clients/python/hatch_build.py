"""A build hook that generates the protobuf modules from proto/."""

import re
import tempfile
from pathlib import Path
from typing import Any

from grpc_tools import protoc
from hatchling.builders.hooks.plugin.interface import BuildHookInterface

#: Patterns in the output of the pinned grpcio-tools, and their replacements.
REWRITES = {
    # The modules import each other by their .proto paths, but here they form one package.
    r"^from mesh\.v1 ": "from . ",
    # protoc rejects runtimes older than itself, but for proto3 it uses only protobuf 4's API.
    r"^from google\.protobuf import runtime_version .*\n": "",
    r"^_runtime_version\.Validate[^)]*\)\n": "",
}


class GeneratedMessages(BuildHookInterface[Any]):
    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        proto = Path(self.root, "../../proto").resolve()
        generated = Path(self.root, "src/taskmesh/gen")
        if proto.is_dir():
            generate(proto, generated)
        # A source distribution already contains the generated modules.
        elif not generated.is_dir():
            raise RuntimeError(
                f"{proto} is missing: install from a full clone, or build a wheel in one "
                'with "pip wheel --no-deps ./clients/python"'
            )


def generate(proto: Path, into: Path) -> None:
    into.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory() as made:
        outputs = [f"--{kind}_out={made}" for kind in ("python", "pyi", "grpc_python")]
        files = [str(file) for file in proto.glob("mesh/v1/*.proto")]
        if protoc.main(["protoc", f"--proto_path={proto}", *outputs, *files]) != 0:
            raise RuntimeError("protoc failed; see its output above")
        for file in Path(made).glob("mesh/v1/*.py*"):
            text = file.read_text()
            for pattern, replacement in REWRITES.items():
                text = re.sub(pattern, replacement, text, flags=re.MULTILINE)
            (into / file.name).write_text(text)
    (into / "__init__.py").write_text('"""Made from proto/ by hatch_build.py."""\n')
