"""Packs the package orochi_ctl into one executable zip application: bundle.py TARGET [INTERPRETER]."""

import io
import py_compile
import sys
import tempfile
import zipfile
from pathlib import Path


def bundle(interpreter: str = "/usr/bin/python3") -> bytes:
    """Includes bytecode, which Python cannot cache for an archive. Other Python versions fall back to the sources."""
    output = io.BytesIO()
    output.write(f"#!{interpreter} -IS\n".encode())
    with zipfile.ZipFile(output, "w") as archive, tempfile.TemporaryDirectory() as scratch:
        archive.writestr(zipfile.ZipInfo("__main__.py"), "from orochi_ctl.cli import main\n\nmain()\n")
        for source in sorted(Path(__file__).with_name("orochi_ctl").glob("*.py")):
            name, compiled = f"orochi_ctl/{source.name}", Path(scratch, "module.pyc")
            py_compile.compile(str(source), str(compiled), name, doraise=True, invalidation_mode=py_compile.PycInvalidationMode.UNCHECKED_HASH)
            archive.writestr(zipfile.ZipInfo(name), source.read_bytes())
            archive.writestr(zipfile.ZipInfo(f"{name}c"), compiled.read_bytes())
    return output.getvalue()


if __name__ == "__main__":
    target = Path(sys.argv[1])
    target.write_bytes(bundle(*sys.argv[2:]))
    target.chmod(0o755)
