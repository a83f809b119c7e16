"""The runs `power` and `control`: guests lose their power under load."""

import random
import time
from collections import Counter

from harness.errors import Failure

from machines.cluster import Cluster, say
from machines.guest import Guest, on_each
from machines.history import History

# The numbers of guests that lose their power at once, in turn.
VICTIMS = (3, 1, 2, 1)
WRITES = 50


def run(cluster: Cluster, history: History, cuts: int, seed: int) -> None:
    """No acknowledged write may be lost, and the cluster must become whole without an operator."""
    chance, made = random.Random(seed), Counter[int]()
    for number in range(cuts):
        victims = chance.sample(cluster.guests, VICTIMS[number % len(VICTIMS)])
        history.wait_for_writes(WRITES)
        # The cuts then meet flushes and steps in all phases.
        time.sleep(chance.uniform(0, 5))
        cut(victims)
        say(f"power cut {number + 1} of {cuts}: {', '.join(guest.name for guest in victims)}")
        if len(victims) == 1:
            history.wait_for_writes(WRITES // 5)
        on_each(victims, Guest.power_on)
        cluster.wait_until_whole()
        made[len(victims)] += 1
    history.judge().demand_right()
    cluster.check_logs()
    say(f"nothing is lost after {made[1]} power cuts of one guest, {made[2]} of two and {made[3]} of all")


def control(cluster: Cluster, history: History) -> None:
    """With `durability: os`, the same cut must lose writes. Otherwise the run `power` would prove nothing."""
    history.wait_for_writes(WRITES)
    # The clients' tables must survive, so that their rows can be read.
    cluster.ctl("backup", "create", "tables", "--store", "s3://bucket/prefix")
    history.wait_for_writes(4 * WRITES)
    cut(cluster.guests)
    say("power cut of all guests")
    on_each(cluster.guests, Guest.power_on)
    cluster.wait_until_whole()
    if not history.judge().lost_writes:
        raise Failure("the control lost no write, so these power cuts spare the page cache")
    if "possible_loss" not in cluster.logs():
        raise Failure("writes are lost, but no node has logged `possible_loss`")
    say("the control has lost writes, and the nodes say so")


def cut(guests: list[Guest]) -> None:
    """All stop before the first is waited for, so none can notice the end of another."""
    for guest in guests:
        guest.running().child.kill()
    for guest in guests:
        guest.cut_power()
