"""The same functions as a Celery application, with the Redis server at `$BENCH_REDIS`."""

import os

from celery import Celery

from support import request_work

app = Celery(broker=os.environ["BENCH_REDIS"], backend=os.environ["BENCH_REDIS"])
app.conf.worker_disable_rate_limits = True
app.task(name="echo")(request_work.echo.function)
# With late acknowledgements and --prefetch-multiplier 1, a busy worker reserves no further task.
app.task(name="nap", acks_late=True)(request_work.nap.function)
