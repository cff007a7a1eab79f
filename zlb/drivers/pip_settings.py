"""Translates the package index in pip's configuration for uv, which does not read that.

`zlb grid add` also sends this module to hosts, and a clone's bootstrap loads it, so it needs only the standard library
of Python 3.6.
"""

import configparser
import os
import re
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

ETC = Path("/etc")
FOLLOWS_PIP = "follows-pip-conf"
"""A file in the environment of an added host. With it, the `requirements` of runs use these settings too."""
_VARIABLES = {
    "index-url": "UV_INDEX_URL",
    "extra-index-url": "UV_EXTRA_INDEX_URL",
    "find-links": "UV_FIND_LINKS",
    "trusted-host": "UV_INSECURE_HOST",
    "cert": "SSL_CERT_FILE",
    "proxy": "ALL_PROXY",
}
TRANSLATED = (*_VARIABLES, "no-index")
_UV_INDEX_VARIABLES = "UV_INDEX", "UV_DEFAULT_INDEX", "UV_INDEX_URL", "UV_EXTRA_INDEX_URL", "UV_FIND_LINKS"
_UV_INDEX_SETTING = re.compile(
    r"^[\s\[]*(pip\.)?((no-|extra-)?index(-url)?|find-links)\s*[=\]]", re.MULTILINE
)


class IndexSettings(NamedTuple):
    """What to add to a `uv pip` command. URLs may hold passwords, so they are variables and not options."""

    variables: "dict[str, str]"
    options: "list[str]"


def translate_pip_settings() -> IndexSettings:
    """Return nothing if uv has an index of its own. Raise `OSError` if a file of pip is invalid."""
    if _has_uv_index():
        return IndexSettings({}, [])
    return translate(_read_pip_settings())


def translate(settings: "dict[str, str]") -> IndexSettings:
    """Translate those of pip's settings that `TRANSLATED` names, unless uv's variable for one is set."""
    found = IndexSettings({}, [])
    for name, variable in _VARIABLES.items():
        words = [os.path.expanduser(word) for word in settings.get(name, "").split()]
        separator = "," if name == "find-links" else " "
        if words and variable not in os.environ:
            found.variables[variable] = separator.join(words)
    if "UV_EXTRA_INDEX_URL" in found.variables and "UV_INDEX_STRATEGY" not in os.environ:
        # pip merges its indexes, whereas uv would stop at the first that has a package's name.
        found.variables["UV_INDEX_STRATEGY"] = "unsafe-best-match"
    if settings.get("no-index", "").lower() in ("1", "true", "yes", "on"):
        found.options.append("--no-index")
    return found


def _list_config_folders() -> "list[Path]":
    system = (os.environ.get("XDG_CONFIG_DIRS") or str(ETC / "xdg")).split(os.pathsep)
    user = os.environ.get("XDG_CONFIG_HOME") or os.environ.get("APPDATA") or Path.home() / ".config"
    return [*map(Path, system), Path(user)]


def _has_uv_index() -> bool:
    paths = [folder / "uv/uv.toml" for folder in (ETC, *_list_config_folders())]
    for path in (*paths, Path(os.environ.get("UV_CONFIG_FILE", os.devnull))):
        with suppress(OSError):  # most of them do not exist
            if _UV_INDEX_SETTING.search(path.read_text("utf-8", "replace")):
                return True
    return any(map(os.environ.get, _UV_INDEX_VARIABLES))


def _list_pip_files() -> "list[Path]":
    """Later files override earlier ones."""
    name = "pip.ini" if os.name == "nt" else "pip.conf"
    *system, user = [folder / "pip" / name for folder in _list_config_folders()]
    mac = "Library/Application Support/pip/pip.conf"
    system += [ETC / "pip.conf", Path("/", mac)]
    named = os.environ.get("PIP_CONFIG_FILE", "")
    if named == os.devnull:
        return []
    if os.path.exists(named):
        return [*system, Path(named)]
    return [*system, Path.home() / ".pip" / name, user, Path.home() / mac]


def _read_pip_settings() -> "dict[str, str]":
    parser = configparser.RawConfigParser()
    for path in _list_pip_files():
        try:
            parser.read(str(path), "utf-8-sig")
        except (configparser.Error, UnicodeError):  # their texts quote lines, which may hold a password
            raise OSError(f"{path} is not a valid configuration file of pip") from None
    pairs = []
    for section in filter(parser.has_section, ("global", "install")):
        pairs += parser.items(section)
    pairs += [(name[len("PIP_") :], value) for name, value in os.environ.items() if name.startswith("PIP_")]
    return {name.lower().replace("_", "-"): value for name, value in pairs if value}
