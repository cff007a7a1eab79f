"""Which peers a peer dials to be part of the grid."""

import random

from zlb.core.ids import Endpoint
from zlb.core.limits import PEERS_MENTIONED_MAX, SECOND
from zlb.core.timers import NEVER
from zlb.protocols.membership.partial_view import FAILURES_MAX, PartialView

ME = "tcp://10.0.0.1:1"


def at(number: int) -> Endpoint:
    return Endpoint(f"tcp://10.0.0.2:{number}")


def view(links: int = 4) -> PartialView:
    return PartialView(ME, links, random.Random(1))


def test_it_dials_until_there_are_enough_links() -> None:
    mine = view()
    mine.hear_of(0, [at(number) for number in range(1, 20)])
    linked: set[Endpoint] = set()
    for second in range(4):
        linked |= set(mine.choose(second * SECOND, linked))
    assert 4 <= len(linked) <= 5


def test_itself_and_nonsense_are_never_dialled() -> None:
    mine = view()
    mine.hear_of(0, [ME, "", "nonsense", at(1)])
    assert mine.choose(0, ()) == [at(1)]


def test_who_does_not_answer_is_tried_less_and_less_and_then_forgotten() -> None:
    mine = view()
    mine.hear_of(0, [at(1)])
    tries, was_dialled = [], False
    while mine.deadline() < 3600 * SECOND:
        now = mine.deadline()
        is_dialled = bool(mine.choose(now, ()))
        if is_dialled and not was_dialled:
            tries.append(now)
        was_dialled = is_dialled
    assert len(tries) == FAILURES_MAX
    assert tries[-1] - tries[-2] > 4 * (tries[1] - tries[0])


def test_a_neighbour_that_was_lost_is_tried_again() -> None:
    mine = view()
    mine.hear_of(0, [at(1)])
    mine.choose(0, [at(1)])
    assert mine.choose(mine.deadline(), ()) == [at(1)]


def test_what_strangers_mention_is_bounded() -> None:
    mine = view(links=PEERS_MENTIONED_MAX + 100)
    mine.hear_of(0, [at(number) for number in range(1, 10_000)])
    dialled = set()
    for second in range(20):
        dialled |= set(mine.choose(second, ()))
    assert len(dialled) <= PEERS_MENTIONED_MAX


def test_a_referred_peer_dials_only_its_best_members_and_none_worse_than_its_link() -> None:
    mine = view(15)  # a higher port ranks better
    mine.on_full(0, at(0), [at(number) for number in range(1, 8)])
    assert mine.choose(0, ()) == mine.choose(SECOND, ()) == [at(7), at(6)]
    assert mine.choose(5 * SECOND, ()) == [at(5), at(4)]
    dialled = {endpoint for second in range(6, 90) for endpoint in mine.choose(second * SECOND, [at(5)])}
    assert dialled == {at(4), at(5), at(6), at(7)}
    assert all(len(mine.choose(second * SECOND, [at(5)])) <= 2 for second in range(90, 300))


def test_a_referred_peer_sleeps_only_while_it_is_linked_with_its_best_member() -> None:
    mine = view(15)
    mine.on_full(0, at(0), [at(1), at(2)])
    mine.choose(0, [at(1)])
    assert at(2) not in mine.choose(5 * SECOND, [at(1)]) and mine.deadline() < 7 * SECOND
    mine.choose(6 * SECOND, [at(2)])
    assert mine.deadline() == NEVER
    mine.on_lost(7 * SECOND)
    assert mine.deadline() < 9 * SECOND and at(1) in mine.choose(mine.deadline(), ())


def test_a_refusal_without_a_referral_leaves_the_view_random() -> None:
    mine = view(15)
    mine.hear_of(0, [at(number) for number in range(1, 8)])
    mine.on_full(0, at(1), ())
    assert len(mine.choose(0, ())) == 7


def test_a_view_with_all_its_links_sleeps_until_one_is_lost() -> None:
    mine, both = view(), [at(1), at(2)]
    mine.hear_of(0, both)
    mine.choose(0, ())
    assert mine.deadline() < 2 * SECOND
    mine.choose(SECOND, both)
    assert mine.deadline() > 7 * SECOND
    mine.on_lost(7 * SECOND)
    assert mine.deadline() < 9 * SECOND
    assert at(2) in mine.choose(mine.deadline(), [at(1)]), "it has its full time to answer again"


def test_peers_of_a_large_grid_try_extra_links_less_often() -> None:
    def count_extra_dials(known: int) -> int:
        mine, linked, dials, chosen = view(), [at(number) for number in range(1, 5)], 0, []
        mine.hear_of(0, [at(number) for number in range(1, known + 1)])
        for second in range(120):
            before, chosen = chosen, mine.choose(second * SECOND, [*linked, *chosen[-1:]])
            dials += len(set(chosen) - set(before))
        return dials

    assert 2 <= count_extra_dials(100) <= 3 < count_extra_dials(7)
