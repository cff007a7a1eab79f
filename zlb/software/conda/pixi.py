"""The activation that a pixi workspace declares in its manifest, which is outside the environment's directory."""

import json
import tomllib
from collections.abc import Mapping
from pathlib import Path
from typing import Any

VARIABLES_FILE = "etc/conda/env_vars.d/~pixi.json"


def read_pixi_activation(variables: Mapping[str, str]) -> tuple[dict[str, bytes], list[str]]:
    """Return files that repeat its variables in another environment, and notes. Raise `OSError` or `ValueError`.

    The manifest gives the names, and the activated `variables` give the values.
    """
    manifest = variables.get("PIXI_PROJECT_MANIFEST")
    if not manifest:
        return {}, []
    table = tomllib.loads(Path(manifest).read_text("utf-8"))
    sections = _list_sections(table.get("tool", {}).get("pixi", table))
    staying = [f"the script {script}" for section in sections for script in section.get("scripts", [])]
    values = {}
    for name in sorted({name for section in sections for name in section.get("env", {})} & variables.keys()):
        outside_prefix = variables[name].replace(variables["CONDA_PREFIX"], "")
        if name == "PATH" or str(Path(manifest).parent) in outside_prefix:
            staying.append(f"the variable {name}")  # it must lead to each item's copy
        else:
            values[name] = variables[name]
    files = {VARIABLES_FILE: json.dumps(values).encode()} if values else {}
    return files, [f"lacks {part} of pixi's [activation]: repeat it in the command" for part in staying]


def _list_sections(table: dict[str, Any]) -> list[dict[str, Any]]:
    sections = [table["activation"]] if "activation" in table else []
    for inner in (*table.get("feature", {}).values(), *table.get("target", {}).values()):
        sections += _list_sections(inner)
    return sections
