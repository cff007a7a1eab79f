"""Says how to turn common values that zlb refuses into plain data."""

CONVERSIONS = {
    ("pandas", "DataFrame"): '.to_dict("list")',
    ("pandas", "Series"): ".tolist()",
    ("polars", "DataFrame"): ".to_dict(as_series=False)",
    ("pydantic", "BaseModel"): '.model_dump(mode="json")',
    ("datetime", "date"): ".isoformat()",
    ("datetime", "time"): ".isoformat()",
    ("datetime", "timedelta"): ".total_seconds()",
    ("pathlib", "PurePath"): "str()",
    ("uuid", "UUID"): "str()",
    ("decimal", "Decimal"): "str()",
    ("enum", "Enum"): ".value",
    ("builtins", "dict"): "dict()",
    ("builtins", "tuple"): "tuple()",
}
"""By the package and name of a base class, so that no package is imported."""


def advise_conversion(kind: type) -> str:
    """Return a remark to append to the name of a refused type; empty if no conversion is known."""
    for base in kind.__mro__:
        package = base.__module__.partition(".")[0]
        if conversion := CONVERSIONS.get((package, base.__name__)):
            return f" (convert it with {conversion})"
    if hasattr(kind, "__dataclass_fields__"):
        return " (convert it with dataclasses.asdict)"
    return ""
