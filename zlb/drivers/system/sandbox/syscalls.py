"""A seccomp filter, compiled by libseccomp, for the few system calls that namespaces do not contain."""

import ctypes
import errno
import tempfile

from zlb.drivers.system.sandbox import SandboxUnavailable

DENIED = (
    *("keyctl", "add_key", "request_key", "syslog"),  # the user's keyring and the kernel's log
    *("ptrace", "process_vm_writev", "pidfd_getfd"),  # control of init, which ends the sandbox with the peer
    *("memfd_create", "memfd_secret", "shmget", "msgget", "semget"),  # memory that belongs to no process
    *(
        "bpf",
        "perf_event_open",
        "userfaultfd",
        "io_uring_setup",
    ),  # large kernel interfaces that calls do not need
)
AF_VSOCK = 40
"""Sockets to the host of a virtual machine, which exist in every network namespace."""
ACTION_ALLOW, ACTION_ERRNO, COMPARE_MASKED = 0x7FFF0000, 0x00050000, 7


class _Comparison(ctypes.Structure):
    _fields_ = (
        ("argument", ctypes.c_uint),
        ("operator", ctypes.c_int),
        ("mask", ctypes.c_uint64),
        ("value", ctypes.c_uint64),
    )


def compile_filter() -> bytes:
    """Return a BPF program. Denied calls fail as on a kernel that lacks them, so libraries use their fallbacks."""
    try:
        library = ctypes.CDLL("libseccomp.so.2")
    except OSError:
        raise SandboxUnavailable("libseccomp is not installed", "install the package libseccomp2") from None
    library.seccomp_init.restype = ctypes.c_void_p
    context = ctypes.c_void_p(library.seccomp_init(ACTION_ALLOW))

    def deny(name: str, *conditions: _Comparison) -> None:
        number = library.seccomp_syscall_resolve_name(name.encode())
        array = (_Comparison * len(conditions))(*conditions)
        if library.seccomp_rule_add_array(context, ACTION_ERRNO | errno.ENOSYS, number, len(array), array):
            raise SandboxUnavailable(f"libseccomp cannot filter {name}", "install version 2.5.2 or later")

    try:
        for name in DENIED:
            deny(name)
        deny("socket", _Comparison(0, COMPARE_MASKED, 0xFFFFFFFF, AF_VSOCK))
        with tempfile.TemporaryFile() as file:
            if library.seccomp_export_bpf(context, file.fileno()):
                raise SandboxUnavailable("libseccomp cannot write its filter", "check that TMPDIR has room")
            file.seek(0)
            return file.read()
    finally:
        library.seccomp_release(context)
