"""The locale and the time zone in a run with volunteers. They change results without being named by the work.

Such a run sends `LANG`, and no other variable unless the user names it. So an honest machine may still differ from the
submitter's. zlb warns of each cause that it can see, and then bans nobody for a disagreement:

* The submitter has a variable that is not sent: `list_withheld`.
* A machine lacks the locale, has a variable that overrides it, or is in another time zone: `report_settings` in its
  worker, and `read_difference` in the submitter. The submitter compares the zones, so its own stays private.
"""

import locale
import os
import time
import zlib
from collections.abc import Collection, Mapping

from zlb.calls.exchange.host_variables import is_at_home
from zlb.calls.exchange.results import REPORT_MARK
from zlb.workspace.notices import notices

CATEGORIES = "CTYPE COLLATE TIME NUMERIC MONETARY MESSAGES PAPER NAME ADDRESS TELEPHONE MEASUREMENT"
LOCALE_VARIABLES = ("LANG", "LC_ALL", *(f"LC_{category}" for category in CATEGORIES.split()))
REGIONAL_VARIABLES = ("TZ", "LANGUAGE", *LOCALE_VARIABLES)
DEFAULT_LOCALE = "C.UTF-8"
"""That of the sandbox. Without `LANG`, Python gives its subprocesses the same character set."""
LOCALE_NOTICE = "the locale "
"""Begins each notice of a differing locale."""
ZONE_NOTICE = "the time zone "
ZONE_REPORT = f"{REPORT_MARK} zone digest="
ZONE_DIFFERS = (
    "the time zone differs there, so local times may differ: name a zone, for commands with --env TZ=ZONE"
)
MONTH_S = 30 * 24 * 3600


def read_language(variables: Mapping[str, str]) -> str:
    """Return the `LANG` to send. Python adds `LC_CTYPE=C.UTF-8` to `LANG=C` (PEP 538), and subprocesses inherit it."""
    language = variables.get("LANG", "")
    has_utf_8 = _normalize(variables.get("LC_CTYPE", "")) == _normalize(DEFAULT_LOCALE)
    return DEFAULT_LOCALE if language in ("C", "POSIX") and has_utf_8 else language


def list_withheld(variables: Mapping[str, str], sent: Collection[str]) -> list[str]:
    """Return the submitter's regional variables that have an effect, and are not sent."""
    names = ["TZ"] if "TZ" in variables else []
    if "LANG" not in sent:
        variables = {**variables, "LANG": read_language(variables)}
    names += _list_overriding(variables, sent)
    return [name for name in names if name not in sent]


def _list_overriding(variables: Mapping[str, str], sent: Collection[str]) -> list[str]:
    """Return the variables that select another locale than `LANG` alone does."""
    language = _normalize(variables.get("LANG") or DEFAULT_LOCALE)
    names = []
    for name in ["LC_ALL"] if "LC_ALL" in sent else LOCALE_VARIABLES:  # that one overrides all others
        value = _normalize(variables.get(name) or language)
        has_same_characters = name == "LC_CTYPE" and value.endswith("utf8") and language.endswith("utf8")
        if value != language and not has_same_characters:
            names.append(name)
    if not language.startswith(_normalize(variables.get("LANGUAGE", "").partition(":")[0])):
        names.append("LANGUAGE")
    return names


def _normalize(name: str) -> str:
    return name.lower().replace("-", "")


# -- in a worker


def choose_language(name: str, sent: Mapping[str, str]) -> dict[str, str]:
    """Use the submitter's `LANG` if it is installed. Otherwise this machine's is better than a fallback to ASCII."""
    is_overridden = bool(sent.get("LC_ALL"))
    if name in ("", os.environ.get("LANG")) or not _check_installed("LANG", name, is_overridden):
        return {}
    return {"LANG": name}


def _check_installed(variable: str, name: str, is_overridden: bool) -> bool:
    """Return whether this machine has a locale, and add a notice if its lack matters."""
    if os.name == "nt":  # whose commands have other locales than Python
        return True
    former = locale.setlocale(locale.LC_COLLATE)
    try:
        locale.setlocale(locale.LC_COLLATE, name)
    except locale.Error:
        remedy = f"install it, or {_advise_setting(variable, DEFAULT_LOCALE)}"
        if not is_overridden:
            notices.add(f"{LOCALE_NOTICE}{name} is missing there, so sort and others may differ: {remedy}")
        return False
    locale.setlocale(locale.LC_COLLATE, former)
    return True


def report_settings(sent: Mapping[str, str]) -> None:
    """Tell the submitter how this machine may differ, although it gets these variables."""
    if is_at_home():
        return
    has_all = bool(sent.get("LC_ALL"))
    for name in LOCALE_VARIABLES:
        if sent.get(name):
            _check_installed(name, sent[name], has_all and name != "LC_ALL")
    language = sent.get("LANG") or DEFAULT_LOCALE
    own = _list_overriding({**os.environ, **sent, "LANG": language}, sent)
    if not has_all and _normalize(os.environ.get("LANG") or language) != _normalize(language):
        own.append("LANG")
    for name in own:
        if name not in sent:
            remedy = _advise_setting(name, language)
            notices.add(f"{LOCALE_NOTICE}variable {name} is set only there, so results may differ: {remedy}")
    if not (notices.are_for_commands and "TZ" in sent):
        notices.add(ZONE_REPORT + _digest_zone())
    elif _lacks_zone(sent["TZ"]):
        notices.add(f"{ZONE_NOTICE}{sent['TZ']} is missing there, so local times may differ: install tzdata")


def _lacks_zone(name: str) -> bool:
    """Return whether it is a name such as Asia/Tokyo without a file. Programs then use UTC, and say nothing."""
    is_file_name = "/" in name and "," not in name
    folder = os.environ.get("TZDIR", "/usr/share/zoneinfo")
    return is_file_name and not os.path.exists(os.path.join(folder, name.removeprefix(":")))


def _advise_setting(name: str, value: str) -> str:
    if notices.are_for_commands:
        return f"pass --env {name}={value}"
    return f'pass env={{"{name}": "{value}"}}'


def _digest_zone() -> str:
    """Sample this process's time zone from 1970 to 2037. Names and files differ between systems that agree."""
    times = (time.localtime(month * MONTH_S) for month in range(1, 820))
    offsets = repr([(local.tm_gmtoff, local.tm_zone) for local in times])
    return f"{zlib.crc32(offsets.encode()):08x}"


# -- in the submitter


def read_difference(notice: str) -> str:
    """Return the setting in which, by this notice, a worker differs from this process; else nothing."""
    if notice.startswith(LOCALE_NOTICE):
        return "the locale"
    is_other_zone = notice.startswith(ZONE_REPORT) and notice != ZONE_REPORT + _digest_zone()
    if is_other_zone or notice.startswith(ZONE_NOTICE):
        return "the time zone"
    return ""
