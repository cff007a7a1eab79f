"""When a device's process ends, and when a failed device is tried again."""

from unittest.mock import Mock

from zlb.core.limits import SECOND
from zlb.core.timers import NEVER
from zlb.core.work import DeviceLost, Searched
from zlb.protocols.search.worker.device_life import IDLE_NS, RETRY_NS_MAX, DeviceLife, DevicePhase

DONE = Searched(1, (), 1)
CRASH = DeviceLost("it crashed")


def run(life, now, outcome):
    life.on_tick(now)
    life.on_run()
    life.on_done(now, outcome)


def test_the_process_ends_some_time_after_its_last_run():
    release = Mock()
    life = DeviceLife(release)
    life.on_run()
    run(life, 0, DONE)
    assert life.deadline == NEVER
    life.on_done(SECOND, DONE)
    life.on_tick(IDLE_NS)
    assert not release.called
    life.on_tick(IDLE_NS + SECOND)
    assert (life.phase, life.is_usable, release.call_count) == (DevicePhase.OFF, True, 1)


def test_the_delay_doubles_up_to_a_limit_until_the_device_has_been_well_for_long():
    life = DeviceLife(Mock())
    now, delays = 0, []
    for _ in range(10):
        run(life, now, CRASH)
        delays.append((life.deadline - now) // SECOND)
        now = life.deadline
    assert delays == [5, 10, 20, 40, 80, 160, 320, 600, 600, 600]
    for well_ns, delay_ns in ((SECOND, RETRY_NS_MAX), (RETRY_NS_MAX, 5 * SECOND)):
        now = life.deadline
        run(life, now, DONE)
        run(life, now + well_ns, CRASH)
        assert life.deadline == now + well_ns + delay_ns


def test_the_runs_of_one_process_are_one_failure():
    release = Mock()
    life = DeviceLife(release)
    life.on_run()
    run(life, 0, CRASH)
    life.on_done(0, CRASH)
    assert (life.deadline, release.call_count) == (5 * SECOND, 1)


def test_miscomputing_is_final():
    release = Mock()
    life = DeviceLife(release)
    run(life, 0, DeviceLost("it missed a digest", has_miscomputed=True))
    assert (life.is_usable, life.deadline, release.call_count) == (False, NEVER, 1)
