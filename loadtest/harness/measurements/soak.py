"""Hours of load and faults over MinIO. In the second half, memory, descriptors, disks and store must be flat.

Three nodes and a proxy have 256 MiB each, and all windows of history are five minutes. Clients read,
overwrite and delete values, run scripts and transactions, and follow the feed. A ledger checks each answer.
The faults are kills, stops and lost disks of n3, killed SQL processes, and freezes of each process and of
the store. No other process restarts, so a leak would show. Each fault lasts up to 20 s.

Samples go to samples.ndjson as the run goes. The verdict and plots.svg are made from that file alone.
"""

import itertools
import threading
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated

from harness.errors import Failure
from harness.programs import ROOT
from harness.soak import plots, record, verdict
from harness.soak.ledger import Bank, Client, Ledger, Unavailable, Values, Visitor, Watcher
from harness.soak.servers import Servers
from harness.workspace import Workspace

TINY = ["--minutes 0.5 --faults 10 --keys 40 --rate 20"]
SAMPLES_PER_FAULT = 6
FAULT_SECONDS_MAX = 20
SETTINGS = {
    "partitions": 8,
    "snapshot": {"interval": "10s"},
    "step_interval": "1m",
    "history": "5m",
    "segment_history": "5m",
    "changes": "5m",
    "tombstone_grace": "5m",
}


@dataclass(frozen=True)
class Options:
    minutes: Annotated[float, "duration of the load"] = 120
    faults: Annotated[int, "number of faults, of ten kinds in turn"] = 40
    rate: Annotated[float, "operations on values a second; a tenth as many on databases come on top"] = 40
    keys: Annotated[int, "number of live values, of 3 KB on average"] = 4000
    out: Annotated[Path | None, "folder for samples, plots and logs (default: var/loadtest/soak)"] = None
    judge: Annotated[bool, "start nothing, but judge and plot the samples in that folder"] = False


def clients(servers: Servers, ledger: Ledger, options: Options) -> dict[Client, float]:
    """Each with its operations a second."""
    proxy, keys = servers.proxy, max(1, options.keys // 4)
    return {
        Watcher(ledger, proxy, "watcher"): 2,
        Visitor(ledger, proxy, "visitor"): options.rate / 200,
        **{Values(ledger, proxy, f"v{it}", keys): options.rate / 4 for it in range(4)},
        **{Bank(ledger, proxy, f"bank{it}", databases=5): options.rate / 20 for it in range(2)},
    }


def sample_and_disturb(servers: Servers, ledger: Ledger, recorder: record.Recorder, options: Options) -> None:
    period, faults = 60 * options.minutes / options.faults, itertools.cycle(servers.faults().items())
    for tick in range(options.faults * SAMPLES_PER_FAULT + 1):
        time.sleep(max(0, tick * period / SAMPLES_PER_FAULT - recorder.seconds()))
        servers.expect_all_running()
        counts = {f"load/{what}": count for what, count in dict(ledger.counts).items()}
        try:
            recorder.write(sample=record.sample(servers) | counts)
        except OSError as error:
            print(f"no sample: {error}")
        while ledger.wrong:
            recorder.write(wrong=ledger.wrong.pop(0))
        if tick % SAMPLES_PER_FAULT == SAMPLES_PER_FAULT // 2:
            name, fault = next(faults)
            recorder.write(fault=name)
            print(f"{time.strftime('%T')} == {name}")
            with fault():
                time.sleep(min(FAULT_SECONDS_MAX, period / 9))


def run(workspace: Workspace, options: Options, out: Path) -> None:
    out.mkdir(parents=True, exist_ok=True)
    servers, ledger, ended = Servers(workspace, SETTINGS, out), Ledger(), threading.Event()
    rates = clients(servers, ledger, options)
    for client in rates:
        client.prepare()
    recorder = record.Recorder(out)
    recorder.write(plan={"minutes": options.minutes, "rate": options.rate, "settings": SETTINGS})
    threads = [threading.Thread(target=it.run, args=[rate, ended], daemon=True) for it, rate in rates.items()]
    workspace.callback(ended.set)
    for thread in threads:
        thread.start()
    sample_and_disturb(servers, ledger, recorder, options)
    ended.set()
    for thread in threads:
        thread.join()
    for client in rates:
        try:
            client.audit()
        except (Failure, Unavailable) as error:
            ledger.wrong.append(f"the audit of {client.name}: {error}")
    for wrong in ledger.wrong:
        recorder.write(wrong=wrong)
    recorder.write(audited=True)


def measure(workspace: Workspace, options: Options) -> None:
    out = (options.out or (workspace.folder if workspace.hurries else ROOT / "var/loadtest") / "soak").absolute()
    if not options.judge:
        with workspace.inner() as part:
            run(part, options, out)
    recorded = record.read(out)
    troubles = verdict.judge(recorded)
    print(plots.draw(recorded, out))
    if troubles:
        raise Failure("\n".join(troubles))
