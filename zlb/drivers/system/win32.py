"""Prototypes and structures of the Win32 API, under their documented names."""

import ctypes
import sys
from ctypes import c_int, c_size_t, c_uint64
from ctypes.wintypes import BOOL, BYTE, DWORD, HANDLE, LONG, LPCWSTR, LPVOID, WORD
from typing import Any

assert sys.platform == "win32"

INVALID_HANDLE_VALUE = HANDLE(-1).value
HandlerRoutine = ctypes.WINFUNCTYPE(BOOL, DWORD)

_PROTOTYPES: dict[str, tuple[Any, ...]] = {
    "AssignProcessToJobObject": ("kernel32", BOOL, HANDLE, HANDLE),
    "CloseHandle": ("kernel32", BOOL, HANDLE),
    "ConvertSidToStringSidW": ("advapi32", BOOL, LPVOID, LPVOID),
    "ConvertStringSecurityDescriptorToSecurityDescriptorW": (
        "advapi32",
        BOOL,
        LPCWSTR,
        DWORD,
        LPVOID,
        LPVOID,
    ),
    "CreateFileW": ("kernel32", HANDLE, LPCWSTR, DWORD, DWORD, LPVOID, DWORD, DWORD, HANDLE),
    "CreateJobObjectW": ("kernel32", HANDLE, LPVOID, LPCWSTR),
    "GetAce": ("advapi32", BOOL, LPVOID, DWORD, LPVOID),
    "GetConsoleCP": ("kernel32", DWORD),
    "GetConsoleMode": ("kernel32", BOOL, HANDLE, LPVOID),
    "GetCurrentProcess": ("kernel32", HANDLE),
    "GetCurrentThread": ("kernel32", HANDLE),
    "GetLastInputInfo": ("user32", BOOL, LPVOID),
    "GetNamedSecurityInfoW": ("advapi32", DWORD, LPCWSTR, c_int, DWORD, *[LPVOID] * 5),
    "GetTickCount": ("kernel32", DWORD),
    "GetTokenInformation": ("advapi32", BOOL, HANDLE, c_int, LPVOID, DWORD, LPVOID),
    "LocalFree": ("kernel32", LPVOID, LPVOID),
    "LockFileEx": ("kernel32", BOOL, HANDLE, DWORD, DWORD, DWORD, DWORD, LPVOID),
    "MoveFileExW": ("kernel32", BOOL, LPCWSTR, LPCWSTR, DWORD),
    "NtResumeProcess": ("ntdll", LONG, HANDLE),
    "OpenProcess": ("kernel32", HANDLE, DWORD, BOOL, DWORD),
    "OpenProcessToken": ("advapi32", BOOL, HANDLE, DWORD, LPVOID),
    "ProcessIdToSessionId": ("kernel32", BOOL, DWORD, LPVOID),
    "QueryInformationJobObject": ("kernel32", BOOL, HANDLE, c_int, LPVOID, DWORD, LPVOID),
    "RtlNtStatusToDosError": ("ntdll", DWORD, LONG),
    "SetConsoleCtrlHandler": ("kernel32", BOOL, HandlerRoutine, BOOL),
    "SetConsoleMode": ("kernel32", BOOL, HANDLE, DWORD),
    "SetInformationJobObject": ("kernel32", BOOL, HANDLE, c_int, LPVOID, DWORD),
    "SetPriorityClass": ("kernel32", BOOL, HANDLE, DWORD),
    "SetThreadPriority": ("kernel32", BOOL, HANDLE, c_int),
    "TerminateJobObject": ("kernel32", BOOL, HANDLE, DWORD),
}
"""Library, result type and argument types."""


def __getattr__(name: str) -> Any:
    """Bind on first use: a process that has loaded user32 gets no console event at logoff."""
    if name not in _PROTOTYPES:
        raise AttributeError(name)
    library, result, *arguments = _PROTOTYPES[name]
    function = ctypes.WinDLL(library, use_last_error=True)[name]
    function.restype, function.argtypes = result, arguments
    globals()[name] = function
    return function


def check(result: int | None, path: object = None) -> int:
    """Return a BOOL or HANDLE result, or raise the `OSError` that it stands for."""
    if not result or result == INVALID_HANDLE_VALUE:
        error = ctypes.WinError(ctypes.get_last_error())
        if path is not None:
            error.filename = str(path)
        raise error
    return result


class Overlapped(ctypes.Structure):
    _fields_ = (("Internal", c_size_t * 2), ("Offset", c_uint64), ("hEvent", HANDLE))


class SecurityAttributes(ctypes.Structure):
    _fields_ = (("nLength", DWORD), ("lpSecurityDescriptor", LPVOID), ("bInheritHandle", BOOL))


class Acl(ctypes.Structure):
    _fields_ = (("AclRevision", BYTE), ("Sbz1", BYTE), ("AclSize", WORD), ("AceCount", WORD))


class AccessAllowedAce(ctypes.Structure):
    _fields_ = (
        ("AceType", BYTE),
        ("AceFlags", BYTE),
        ("AceSize", WORD),
        ("Mask", DWORD),
        ("SidStart", DWORD),
    )


class LastInputInfo(ctypes.Structure):
    _fields_ = (("cbSize", DWORD), ("dwTime", DWORD))


class ExtendedLimitInformation(ctypes.Structure):
    _fields_ = (
        ("UserTimeLimits", c_uint64 * 2),
        ("LimitFlags", DWORD),
        ("WorkingSetSizes", c_size_t * 2),
        ("ActiveProcessLimit", DWORD),
        ("Affinity", c_size_t),
        ("PriorityClass", DWORD),
        ("SchedulingClass", DWORD),
        ("IoInfo", c_uint64 * 6),
        ("ProcessMemoryLimit", c_size_t),
        ("JobMemoryLimit", c_size_t),
        ("PeakProcessMemoryUsed", c_size_t),
        ("PeakJobMemoryUsed", c_size_t),
    )
