"""The forms in which functions, modules, data and results travel. Submitters and peers both use them."""
