"""Gives a machine the submitter's Python packages, each with the same files.

installed, inventory   which packages an environment has, and which files belong to each
contents, scripts      a package's digest and archive
description            what the submitter tells a machine
offer                  the submitter's answers
other_platforms        which files suit a machine, and the wheels that replace the others
foreign_wheels         the submitter's cache of those wheels
gathering              where a machine gets each package
stand_ins              what replaces a package whose files are gone
linking                how it makes an environment of them
"""
