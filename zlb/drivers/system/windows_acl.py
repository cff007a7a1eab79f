"""Sets and reads the access control lists of files on Windows."""

import ctypes
import msvcrt
import os
import sys
from ctypes import byref
from ctypes.wintypes import DWORD, HANDLE, LPVOID, LPWSTR
from functools import cache
from pathlib import Path

from zlb.drivers.system import win32

assert sys.platform == "win32"

EVERYONE = "S-1-1-0"
TRUSTED = ("S-1-5-18", "S-1-5-32-544", "S-1-3-4")
"""SYSTEM and Administrators, who can read anything anyway, and the file's owner."""
DENYING_ACE_TYPES = (1, 6, 10, 12)
TOKEN_QUERY, TOKEN_USER, TOKEN_USER_BYTES_MAX = 8, 1, 256
GENERIC_WRITE, FILE_READ_ATTRIBUTES, CREATE_NEW, FILE_ATTRIBUTE_NORMAL = 0x40000000, 0x80, 1, 0x80
SDDL_REVISION_1, SE_FILE_OBJECT, DACL_SECURITY_INFORMATION = 1, 1, 4


@cache
def current_user() -> str:
    """Return the SID of the user who runs this process."""
    token, user = HANDLE(), ctypes.create_string_buffer(TOKEN_USER_BYTES_MAX)
    win32.check(win32.OpenProcessToken(win32.GetCurrentProcess(), TOKEN_QUERY, byref(token)))
    try:
        win32.check(win32.GetTokenInformation(token, TOKEN_USER, user, len(user), byref(DWORD())))
    finally:
        win32.CloseHandle(token)
    return _format_sid(LPVOID.from_buffer(user).value)


def create_private(path: Path) -> int:
    """Create a file that inherits no permissions and admits only this user. Return its descriptor."""
    security, sddl = LPVOID(), f"O:{current_user()}D:P(A;;FA;;;{current_user()})"
    convert = win32.ConvertStringSecurityDescriptorToSecurityDescriptorW
    win32.check(convert(sddl, SDDL_REVISION_1, byref(security), None))
    try:
        attributes = win32.SecurityAttributes(ctypes.sizeof(win32.SecurityAttributes), security, False)
        access = GENERIC_WRITE | FILE_READ_ATTRIBUTES
        handle = win32.CreateFileW(
            str(path), access, 0, byref(attributes), CREATE_NEW, FILE_ATTRIBUTE_NORMAL, None
        )
        return msvcrt.open_osfhandle(win32.check(handle, path), os.O_WRONLY | os.O_NOINHERIT)
    finally:
        win32.LocalFree(security)


def list_other_trustees(path: Path) -> list[str]:
    """Return the SIDs that are granted any access, other than this user and `TRUSTED`."""
    acl, security = ctypes.POINTER(win32.Acl)(), LPVOID()
    if error := win32.GetNamedSecurityInfoW(
        str(path), SE_FILE_OBJECT, DACL_SECURITY_INFORMATION, None, None, byref(acl), None, byref(security)
    ):
        raise ctypes.WinError(error)
    try:
        if not ctypes.cast(acl, LPVOID).value:  # as on FAT
            return [EVERYONE]
        trustees = set()
        for index in range(acl.contents.AceCount):
            ace = ctypes.POINTER(win32.AccessAllowedAce)()
            win32.check(win32.GetAce(acl, index, byref(ace)))
            if ace.contents.AceType not in DENYING_ACE_TYPES:
                trustees.add(
                    _format_sid(ctypes.addressof(ace.contents) + win32.AccessAllowedAce.SidStart.offset)
                )
        return sorted(trustees - {current_user(), *TRUSTED})
    finally:
        win32.LocalFree(security)


def _format_sid(address: int | None) -> str:
    text = LPWSTR()
    win32.check(win32.ConvertSidToStringSidW(address, byref(text)))
    try:
        return str(text.value)
    finally:
        win32.LocalFree(text)
