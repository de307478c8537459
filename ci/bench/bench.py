"""Ottla beside Apache Kafka on this machine, in turn, driven by the same clients.

Prints medians, spreads and ratios. With --write, each scenario of docs/benchmark.md replaces its own section there, and its
rows in README.md, as soon as it is measured.
"""

import argparse
import contextlib
import resource
import shlex
import signal
import string
import sys
import tempfile
import time
import traceback
from pathlib import Path

import busy_disk
import coordinators
import encryption
import generator
import go_programs
import keyed
import keyed_clients
import large_broker
import latency
import limited_disk
import load_curve
import lone_records
import machine
import memory_limits
import page
import publishing
import queues
import report
import scenarios
import three_nodes
import zones
from brokers import ROOT
from contestants import contestants

MODULES = [scenarios, latency, coordinators, queues, encryption, three_nodes, keyed, load_curve]
MODULES += [busy_disk, keyed_clients, lone_records, large_broker]
SCENARIOS = sorted(
    (scenario for module in MODULES for scenario in module.SCENARIOS),
    key=lambda scenario: int(scenario.number.rstrip(string.ascii_lowercase)),
)


def arguments():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument(
        "scenarios", nargs="*", help=f"{', '.join(f'{s.number} ({s.title})' for s in SCENARIOS)}; default all"
    )
    parser.add_argument(
        "--headline", action="store_true", help="the scenarios of docs/benchmark.md, with its contestants"
    )
    parser.add_argument("--production", action="store_true", help="the scenarios under production's conditions")
    parser.add_argument(
        "--quick", action="store_true", help="a tenth of the load, one repetition: is it alive, not how fast is it"
    )
    parser.add_argument("--scale", type=float, help="share of the load")
    parser.add_argument("--repetitions", type=int, help="instead of each scenario's own")
    parser.add_argument("--before", help="another build of Ottla, which takes part as 'Ottla before'")
    parser.add_argument("--only", help="contestants, separated by commas")
    parser.add_argument("--force", action="store_true", help="measure on a busy machine, keep disturbed repetitions")
    parser.add_argument("--dir", default=str(ROOT / "target/bench"), help="where the brokers keep their data")
    parser.add_argument("--cold", action="store_true", help="do not fill the page cache first")
    parser.add_argument("--write", action="store_true", help="write the scenarios of docs/benchmark.md into it, and into README.md")

    usual = limited_disk.USUAL
    disk = parser.add_argument_group("the limited disk")
    disk.add_argument("--file-system", choices=limited_disk.MKFS, default=usual.file_system)
    disk.add_argument("--mount-options", default=usual.mount_options, help="such as lazytime")
    disk.add_argument("--disk-latency-ms", type=float, default=usual.latency_ms, help="of each operation")

    args = parser.parse_args()
    args.disk = limited_disk.Setup(args.file_system, args.mount_options, args.disk_latency_ms)
    if unknown := set(args.scenarios) - {scenario.number for scenario in SCENARIOS}:
        parser.error(f"no scenario has the number {min(unknown)}: --help lists them")
    if args.write and not any(scenario.number in page.SCENARIOS for scenario in chosen_scenarios(args)):
        parser.error(f"--write has nothing to write: the page has only the scenarios {', '.join(page.SCENARIOS)}")
    return args


def chosen_scenarios(args):
    by_number = {scenario.number: scenario for scenario in SCENARIOS}
    if numbers := args.scenarios or (args.headline and page.SCENARIOS):
        return [by_number[number] for number in numbers]
    return [scenario for scenario in SCENARIOS if scenario.is_production or not args.production]


def repeat(scenario, broker, scale, repetitions):
    """The figures of each repetition in one process."""
    if not scenario.prepare:
        return [scenario.run(broker, scale)]
    scenario.prepare(broker, scale)
    warm_at = time.monotonic() + scenario.warm_up_seconds * scale
    warm_up = scenario.warm_up or scenario.run
    warm_up(broker, scale)
    while is_kafka(broker) and time.monotonic() < warm_at:
        warm_up(broker, scale)
    if scenario.is_series:
        return scenario.run(broker, scale, repetitions)
    return [scenario.run(broker, scale) for _ in range(repetitions)]


def is_kafka(broker):
    return scenarios.nodes_of(broker)[0].kind == "kafka"


def surround(broker, scenario, disk, cleanup):
    """Gives the nodes the memory, the network and the disks of the scenario. The nodes end before those do."""
    nodes = scenarios.nodes_of(broker)
    if scenario.memory_limit_mib:
        broker.cgroups = cleanup.enter_context(memory_limits.limited(len(nodes), scenario.memory_limit_mib << 20))
        for node, cgroup in zip(nodes, broker.cgroups):
            node.launcher = cgroup.launcher

    if scenario.has_zones:
        cleanup.enter_context(broker.connected())

    limited = nodes[scenario.nodes_on_plain_disk :] if scenario.has_limited_disk else []
    broker.volumes = [cleanup.enter_context(limited_disk.mounted_at(node.data, disk)) for node in limited]

    for node in nodes:
        cleanup.callback(lambda node: node.runs() and node.kill(), node)
    # A killed node still waits for the operations that it has begun.
    for volume in broker.volumes:
        cleanup.callback(volume.lift_limits)


def measure(scenario, make, directory, scale, repetitions, force, cache, disk):
    """The figures of a new broker, and the share of the machine that others used; once more where they disturbed it."""
    for _ in range(3):
        if cache:
            cache.top_up()
        broker = make(tempfile.mkdtemp(dir=directory), scenario)
        with contextlib.ExitStack() as cleanup:
            cleanup.callback(broker.discard)
            surround(broker, scenario, disk, cleanup)

            broker.start()
            share = machine.Share()
            own = children_cpu() + broker.cpu_seconds()
            repeated = repeat(scenario, broker, scale, repetitions)
            # A broker that was restarted is one of the children.
            others = share.of_others(children_cpu() + broker.cpu_seconds() - own)
            # The limited disk is made of other processes, so their share is only noted.
            if force or scenario.has_limited_disk or others <= machine.OTHERS_SHARE_MAX:
                return repeated, others
            print(f"    others used {others:.0%} of the machine: once more", flush=True)
    raise RuntimeError("the machine does not stay quiet (--force measures all the same)")


def children_cpu():
    """This process and the generators that it has waited for."""
    used = [resource.getrusage(who) for who in (resource.RUSAGE_CHILDREN, resource.RUSAGE_SELF)]
    return sum(u.ru_utime + u.ru_stime for u in used)


def main():
    args = arguments()
    # An exception removes the mounts and the devices.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    scale = args.scale or (0.1 if args.quick else 1)
    chosen = chosen_scenarios(args)
    everyone = contestants(args.before)
    if only := args.only or ((args.headline or args.write) and "Ottla,Ottla relaxed,Kafka"):
        everyone = {label: everyone[label] for label in only.split(",")}
    commit = machine.commit(page.WRITTEN)
    if args.write:
        counts = [args.repetitions or (1 if args.quick else scenario.repetitions) for scenario in chosen]
        publishing.check_run(
            is_forced=args.force or args.quick,
            is_altered=scale != 1 or bool(args.only or args.before),
            commit=commit,
            repetitions=min(counts),
        )
    facts = {"Command": f"`{shlex.join(['ci/bench/run', *sys.argv[1:]])}`", "Commit": commit}
    facts |= {"Binary": machine.binary_version()} | machine.facts()
    facts["Disk"] = machine.disk(args.dir)
    facts["Limited disk"] = str(args.disk)
    facts["Between zones"] = f"a round trip of {zones.ROUND_TRIP_MS} ms"
    print(report.facts_table(facts), flush=True)
    if not all(scenario.is_production for scenario in chosen):
        generator.build()
    go_programs.built("load")
    directory = Path(args.dir)
    directory.mkdir(parents=True, exist_ok=True)
    machine.wait_until_quiet(args.force or args.quick)
    cache = None if args.quick or args.cold else machine.PageCache(directory)
    failed = {}
    try:
        for scenario in chosen:
            if not set(everyone) - set(scenario.without):
                continue
            began = time.monotonic()
            results, remarks, failures = run(scenario, everyone, args, directory, scale, cache)
            note = " ".join(filter(None, [scenario.note, *remarks]))
            print(f"\n## {scenario.number}. {scenario.title}\n\n{note}\n", flush=True)
            if results:
                print(f"{report.table(results)}\n\n{method(scenario, results, scale)}")
            print(f"The scenario took {time.monotonic() - began:.0f} s.\n", flush=True)

            # Each scenario is written at once, so a later failure loses nothing.
            if failures:
                failed[scenario.number] = failures
            elif args.write and scenario.number in page.SCENARIOS:
                page.publish(scenario.number, page.Measurement(scenario.title, note, facts, results))
    finally:
        if cache:
            cache.remove()
    publishing.check_results(failed)


def run(scenario, everyone, args, directory, scale, cache):
    """Returns contestant -> figure -> values, sentences on what disturbed them, and the contestants that failed."""
    labels = [label for label in everyone if label not in scenario.without]
    if (args.headline or args.write) and scenario.number not in page.WITH_RELAXED:
        labels = [label for label in labels if label != "Ottla relaxed"]
    repetitions = args.repetitions or (1 if args.quick else scenario.repetitions)
    # Of several processes the first one finds the machine's caches cold, and is thrown away.
    processes = 1 if scenario.prepare or repetitions == 1 else repetitions + 1
    seen, failures, others_max = {label: {} for label in labels}, [], 0
    for process in range(processes if labels else 0):
        # Another one begins each time: what a broker leaves behind, the next one feels.
        first = process % len(labels)
        for label in [label for label in labels[first:] + labels[:first] if label not in failures]:
            began, force = time.monotonic(), args.force or args.quick
            try:
                repeated, others = measure(scenario, everyone[label], directory, scale, repetitions, force, cache, args.disk)
            except Exception:
                traceback.print_exc()
                failures.append(label)
                continue
            for figures in repeated:
                print(f"  {scenario.number} {label}: " + ", ".join(f"{k} {report.number(v)}" for k, v in figures.items()))
                if process or processes == 1:
                    others_max = max(others_max, others)
                    for figure, value in figures.items():
                        seen[label].setdefault(figure, []).append(value)
            print(f"  {scenario.number} {label}: {time.monotonic() - began:.0f} s", flush=True)
    if scenario.bare and labels:
        runs = [scenario.bare(directory, scale) for _ in range(repetitions)]
        seen["Bare disk"] = report.by_figure(runs)
    remarks = [f"The run of {label} failed." for label in failures]
    if others_max > machine.OTHERS_SHARE_MAX:
        remarks.append(f"Other processes used up to {others_max:.0%} of the machine meanwhile.")
    return {label: figures for label, figures in seen.items() if label not in failures}, remarks, failures


def method(scenario, results, scale):
    # A series may consist of one event, which has no windows.
    repetitions = max(len(values) for figures in results.values() for values in figures.values())
    text = "Measured once" if repetitions == 1 else f"{repetitions} repetitions"
    if not scenario.prepare or scenario.warm_up is scenarios.no_warm_up:
        text += ", in a new process." if repetitions == 1 else ", each in a new process."
    elif scenario.warm_up_seconds:
        seconds = report.number(scenario.warm_up_seconds * scale)
        text += f" in one process, after unmeasured ones: one for Ottla, at least {seconds} s of them for Kafka."
    else:
        text += " in one process, after an unmeasured one."
    return text


if __name__ == "__main__":
    main()
