"""`scale_roster.py TRACKER...` prints a line twice a second: `TIME LEADER PEERS`.

Without a leader, that is `-` and 0. The time is monotonic, in seconds.
"""

import sys
import time

from zlb.core.errors import ZlbError
from zlb.core.ids import Endpoint
from zlb.core.limits import SECOND
from zlb.tracker.tracker_client import Trackers

if __name__ == "__main__":
    with Trackers(tuple(map(Endpoint, sys.argv[1:])), SECOND) as trackers:
        while True:
            try:
                registered = len(trackers.list_peers())  # only a majority answers that
                print(time.monotonic(), trackers.state().leader or "-", registered)
            except ZlbError:
                print(time.monotonic(), "-", 0)
            time.sleep(0.5)
