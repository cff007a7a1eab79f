"""`WordHit`, under the module name that pickles use in every release."""

from zlb.search.word_search import WordHit

__all__ = ["WordHit"]
