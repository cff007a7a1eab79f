"""Draws random names: of machines and jobs, for people to read out and type, and of nodes."""

import secrets

from zlb.core.ids import JobId, NodeId

ADJECTIVES = """
    agile amber bold brave brisk calm clever cosy crisp daring deft eager early fair fleet gentle glad golden happy
    hardy honest humble jolly keen kind lively loyal lucky merry mellow mighty nimble noble patient plucky polite
    proud quick quiet ready royal rustic shiny silver sturdy sunny swift tidy trusty upbeat vivid warm wise witty
"""
ANIMALS = """
    alpaca badger beaver bison camel condor cougar crane deer dolphin donkey eagle falcon ferret finch gecko gibbon
    goose hare hedgehog heron hyena ibex jackdaw jaguar koala lemur lion lynx magpie marmot marten mole moose newt
    ocelot osprey otter owl panda pelican puffin quail rabbit raven robin salmon seal sparrow squirrel stork swan
    tapir tiger toad turtle walrus weasel wombat yak zebra
"""
ALPHABET = "23456789ABCDEFGHJKMNPQRSTVWXYZ"
"""Without 0 O 1 I L U: job ids are read out and typed."""
RUN_PREFIX = "r-"
"""Of the ids of maps and `zlb run`."""


def choose_machine_name() -> str:
    """Return the name that a new member asks for: that of its host, or a random one if that says nothing."""
    from zlb.core.machine_names import name_after_host
    from zlb.drivers.system.host_name import read_host_name  # a local search loads no sockets

    return name_after_host(read_host_name()) or draw_machine_name()


def draw_machine_name() -> str:
    """Return one of some 3,000 names."""
    return f"{secrets.choice(ADJECTIVES.split())}-{secrets.choice(ANIMALS.split())}"


def draw_job_id(prefix: str = "j-") -> JobId:
    """Return the id of a new job."""
    return JobId(prefix + "".join(secrets.choice(ALPHABET) for _ in range(6)))


def draw_node_id(kind: str) -> NodeId:
    """Return the id of a node that lives as long as its process. `kind`: a letter that tells people what it is."""
    return NodeId(f"{kind}-{secrets.token_hex(4)}")
