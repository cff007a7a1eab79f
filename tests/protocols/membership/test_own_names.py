"""Which names a node may use, and to whom it says where it listens."""

import random
from types import SimpleNamespace
from unittest.mock import Mock

from zlb.protocols.membership.admission import LONE_TRACKER, Admission
from zlb.protocols.membership.greetings import Greetings
from zlb.protocols.membership.permissions import GridRole


def test_a_tracker_may_use_only_its_machines_name_or_the_default():
    admission = Mock(find_member=lambda key: SimpleNamespace(role=GridRole.TRACKER, name="a"))
    allowed = [Admission.may_use_name(admission, bytes(32), node) for node in ("a", LONE_TRACKER, "b")]
    assert allowed == [True, True, False]


def test_a_node_hides_from_its_contacts_and_from_further_endpoints():
    greetings = Greetings(Mock(), "", False, random.Random(1))
    greetings.add_contacts(["a"])
    greetings.hide_from(["b"])
    assert list(map(greetings.is_hidden_from, "abc")) == [True, True, False]


def test_a_service_says_so_to_its_contacts():
    greetings = Greetings(Mock(), "", False, random.Random(1))
    greetings.add_contacts(["a"])
    assert not greetings.make_bare_hello("a").is_service
    greetings.add_contacts(["b"], as_service=True)
    assert greetings.make_bare_hello("b").is_service
