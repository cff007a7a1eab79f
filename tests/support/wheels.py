"""Builds tiny wheels, and confines uv to them."""

from pathlib import Path
from zipfile import ZipFile


def make_wheel(
    directory: Path, name: str, version: str, *dependencies: str, code: str = "", extra: str = ""
) -> Path:
    """The wheel has the module `name` with `VERSION`, and a command `name` that prints it.

    The module ends with `code`. `extra` is what the extra "more" requires.
    """
    info = f"{name}-{version}.dist-info"
    files = {
        f"{name}.py": f"VERSION = {version!r}\ndef main(): print(VERSION)\n{code}",
        f"{info}/METADATA": f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n"
        + "".join(f"Requires-Dist: {dependency}\n" for dependency in dependencies),
        f"{info}/WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
        f"{info}/entry_points.txt": f"[console_scripts]\n{name} = {name}:main\n",
    }
    if extra:
        files[f"{info}/METADATA"] += f"Provides-Extra: more\nRequires-Dist: {extra}; extra == 'more'\n"
    files[f"{info}/RECORD"] = "".join(f"{file},,\n" for file in [*files, f"{info}/RECORD"])
    path = directory / f"{name}-{version}-py3-none-any.whl"
    with ZipFile(path, "w") as wheel:
        for file, text in files.items():
            wheel.writestr(file, text)
    return path


def configure_uv(wheels: Path, home: Path) -> dict[str, str]:
    """Return the environment variables of a machine that installs from `wheels` only, and caches in `home`."""
    home.mkdir(exist_ok=True)
    (home / "uv.toml").write_text(f"offline = true\nno-index = true\nfind-links = ['{wheels.as_uri()}']\n")
    return {"UV_CONFIG_FILE": str(home / "uv.toml"), "XDG_CACHE_HOME": str(home)}
