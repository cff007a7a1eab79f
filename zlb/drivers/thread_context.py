"""Gives a new thread the settings of the code that starts it, such as the precision of `decimal`."""

import contextvars
import sys
from collections.abc import Callable
from functools import partial


def inherit_context(target: Callable[[], None]) -> Callable[[], None]:
    """Return a thread's target that runs with the caller's context variables as they are now."""
    context = contextvars.copy_context()
    decimal = sys.modules.get("decimal")
    if decimal is not None and hasattr(decimal, "setcontext"):  # else it is still being imported
        # The variable holds a mutable object. Sharing it would pass later changes on, and the thread's flags back.
        context.run(lambda: decimal.setcontext(decimal.getcontext().copy()))
    return partial(context.run, target)
