"""Starts a peer at login through the user's own service manager, without administrator rights."""

import os
import sys

from zlb.drivers.system.services.base import LoginService, ServiceInstance


def find_login_service(instance: ServiceInstance | None = None, role: str = "peer") -> LoginService:
    """Return this system's kind of service, whether or not it is installed.

    Without an `instance`, it is the one of `zlb service` that runs `zlb ROLE`. Windows has no instances.
    """
    if sys.platform == "win32":
        from zlb.drivers.system.services.scheduled_task import ScheduledTask
        from zlb.drivers.system.windows_acl import current_user

        return ScheduledTask(current_user(), role)
    if sys.platform == "darwin":
        from zlb.drivers.system.services.launchd import LaunchAgent

        return LaunchAgent(os.getuid(), instance, role)
    from zlb.drivers.system.services.systemd import SystemdUnit

    return SystemdUnit(os.getuid(), instance, role)
