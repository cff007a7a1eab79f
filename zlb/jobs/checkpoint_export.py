"""Names that job folders of release 0.4.0 have pickled."""

from zlb.jobs.submitter.checkpoint_export import LaterKey, _Input

__all__ = ["LaterKey", "_Input"]
