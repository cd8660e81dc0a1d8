"""Compares the test loss of Sheaf's defaults with those of CatBoost, LightGBM, XGBoost and FLAML on public tables.

    pip install -r bench/quality/requirements.txt
    python bench/quality/measure.py PROGRAM [--tables A,B] [--systems A,B] [--set KEY=VALUE]...
    python bench/quality/measure.py --list

Needs Python 3.11. Outcomes are cached, and failures are retried by the next run. The exit code is 1 if a system failed.
"""

import argparse
import json
import sys
from pathlib import Path

import report
from sources import SourceError
from splits import Split, load_split
from systems import PEER_PACKAGES, Outcome, Peer, RunError, Sheaf, measure
from tables import DEVELOPMENT, HELD_OUT, HELD_OUT_SET_OF, TABLES

ALGORITHMS = {"sheaf": "gradient_boosting", "auto": "auto"}
SYSTEMS = [*ALGORITHMS, *PEER_PACKAGES]


def parse_program(text: str) -> Path:
    if not Path(text).is_file():
        raise argparse.ArgumentTypeError(f"{text} is not a file; give the path of Sheaf's executable")
    return Path(text).resolve()


def parse_names(text: str) -> list[str]:
    return text.split(",")


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("program", nargs="?", type=parse_program, help="Sheaf's executable; not needed to run only peers")
    add("--tables", type=parse_names, help=f"default: {', '.join(DEVELOPMENT)}")
    add("--held-out", choices=HELD_OUT, help="uses a set of held-out tables instead; only for final figures")
    add("--max-rows", type=int, default=sys.maxsize, help="skips larger tables")
    add("--systems", type=parse_names, default="sheaf,catboost,lightgbm,xgboost", help=f"of {', '.join(SYSTEMS)}")
    add("--set", action="append", default=[], help="overrides a job setting of PROGRAM, such as train.l2=10")
    add("--baseline", type=parse_program, help="also compares with the default boosting of this executable")
    add("--seed", type=int, default=7, help="the seed of the split into training and test rows")
    add("--data", type=Path, default=Path(__file__).with_name(".work"), help="the directory of downloads and results")
    add("--summary", type=Path, help="a JSON file for the comparisons of default boosting, which the manual shows")
    add("--list", action="store_true", help="downloads, loads and describes all tables, without training")
    arguments = parser.parse_args()

    allowed = HELD_OUT[arguments.held_out] if arguments.held_out else DEVELOPMENT
    arguments.tables = arguments.tables or allowed
    for name in set(arguments.tables) - set(allowed):
        if name in HELD_OUT_SET_OF:
            parser.error(
                f'the table "{name}" is held out; add --held-out {HELD_OUT_SET_OF[name]} only for final figures'
            )
        parser.error(f'invalid table "{name}"; choose from {", ".join(allowed)}')
    for name in arguments.systems:
        if name not in SYSTEMS:
            parser.error(f'unknown system "{name}"; choose from {", ".join(SYSTEMS)}')
        if name in ALGORITHMS and not (arguments.program or arguments.list):
            parser.error(f'the system "{name}" needs the path of Sheaf\'s executable')
    return arguments


def measure_table(systems: dict[str, Sheaf | Peer], split: Split, cache: Path) -> dict[str, Outcome]:
    """Returns the outcomes of the systems that did not fail. The directory `cache` is named after the table."""
    outcomes = {}
    for name, system in systems.items():
        try:
            if name == "flaml":
                # CatBoost's CPU time is also the target of `auto`, and does not change with Sheaf's build.
                system = Peer(name, measure(Peer("catboost"), split, cache / "catboost").cpu_s)
            outcomes[name] = measure(system, split, cache / (name if isinstance(system, Peer) else "sheaf"))
            status = report.format_outcome(cache.name, outcomes[name])
        except RunError as error:
            status = f"failed: {error}"
        print(f"{cache.name:17}{name:10}{status}", file=sys.stderr)
    return outcomes


def main() -> None:
    arguments = parse_arguments()
    if arguments.list:
        splits = {name: load_split(table, arguments.data, arguments.seed) for name, table in TABLES.items()}
        print(report.render_catalog(splits))
        return

    systems: dict[str, Sheaf | Peer] = {
        name: Sheaf(arguments.program, ALGORITHMS[name], tuple(arguments.set)) if name in ALGORITHMS else Peer(name)
        for name in arguments.systems
    }
    if arguments.baseline:
        systems["baseline"] = Sheaf(arguments.baseline, ALGORITHMS["sheaf"])
    descriptions = {name: system.description for name, system in systems.items()}
    results = {}
    for name in arguments.tables:
        split = load_split(TABLES[name], arguments.data, arguments.seed)
        if len(split.train) + len(split.test) <= arguments.max_rows:
            results[name] = measure_table(systems, split, arguments.data / "results" / name)
    if not results:
        sys.exit(f"no table has at most {arguments.max_rows} rows; raise --max-rows")
    print(report.render_results(results, descriptions))
    if any(len(outcomes) < len(systems) for outcomes in results.values()):
        sys.exit(1)
    if arguments.summary:
        arguments.summary.write_text(json.dumps(report.summarize_boosting(results)))


if __name__ == "__main__":
    try:
        main()
    except SourceError as error:
        sys.exit(str(error))
