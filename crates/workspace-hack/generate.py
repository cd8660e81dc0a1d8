"""Writes the dependencies of the workspace-hack crates, or checks them with `--check`.

Cargo resolves features for the selected packages only. Left alone, `cargo test -p CRATE` would enable fewer features
than `cargo test --workspace` and compile Arrow and DataFusion a second time. A workspace-hack crate has no code; it
depends on each affected library with the features that the whole workspace enables, so that every selection resolves
the same features. See docs/decisions/0018-build-and-test-times.md.

Run this script from any directory after changing a dependency.
"""

import argparse
import json
import re
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path

HERE = Path(__file__).resolve().parent
# Each package depends on the one before it.
MANIFESTS = {
    "sheaf-workspace-hack-light": HERE / "light/Cargo.toml",
    "sheaf-workspace-hack-rpc": HERE / "rpc/Cargo.toml",
    "sheaf-workspace-hack": HERE / "Cargo.toml",
}
MARKER = "# The rest of this file is written by crates/workspace-hack/generate.py.\n"
# A fixed target makes the output the same on every machine, and makes `cargo tree` tell host and target builds apart.
TARGET = "x86_64-unknown-linux-gnu"
PACKAGE_LINE = re.compile(r"(?P<name>[\w-]+) v(?P<version>[^\s|]+)(?P<notes>[^|]*)\|(?P<features>\S*)")


@dataclass(frozen=True, order=True)
class BuildUnit:
    """One version of a package, built for the host (build scripts and macros) or for the target."""

    name: str
    version: str
    for_host: bool


@dataclass
class FeatureGraph:
    """The build units of one selection of packages, with their features and direct dependencies."""

    features: dict[BuildUnit, list[str]] = field(default_factory=dict)
    dependencies: dict[BuildUnit, set[BuildUnit]] = field(default_factory=dict)

    def find_descendants(self, roots: set[BuildUnit]) -> set[BuildUnit]:
        """Returns every unit that one of `roots` depends on, directly or not."""
        found: set[BuildUnit] = set()
        pending = list(roots)
        while pending:
            new = self.dependencies.get(pending.pop(), set()) - found
            found |= new
            pending.extend(new)
        return found


def run_cargo(*arguments: str) -> str:
    """Returns the output of a Cargo command."""
    done = subprocess.run(["cargo", *arguments], cwd=HERE.parent.parent, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        sys.exit(f"cargo {' '.join(arguments)} failed:\n{done.stderr}")
    return done.stdout


def resolve_features(selection: list[str], edges: str) -> FeatureGraph:
    """Returns the features that Cargo resolves for a selection of packages, parsed from `cargo tree`."""
    graph = FeatureGraph()
    # For each level of the tree: the latest unit, and whether its children are now build dependencies.
    path: list[tuple[BuildUnit, bool]] = []
    options = ["--edges", edges, "--target", TARGET, "--charset", "ascii", "--color", "never", "--format", "{p}|{f}"]
    for line in filter(None, run_cargo("tree", *selection, *options).splitlines()):
        text = line.lstrip(" |`-")
        depth = (len(line) - len(text)) // 4
        if text.startswith("["):
            path[depth] = (path[depth][0], text == "[build-dependencies]")
            continue
        match = PACKAGE_LINE.match(text)
        if match is None:
            sys.exit(f"cannot parse this line of `cargo tree`: {line}")
        del path[depth:]
        for_host = "(proc-macro)" in match["notes"] or (depth > 0 and (path[-1][0].for_host or path[-1][1]))
        unit = BuildUnit(match["name"], match["version"], for_host)
        graph.features[unit] = sorted(filter(None, match["features"].split(",")))
        if depth > 0:
            graph.dependencies.setdefault(path[-1][0], set()).add(unit)
        path.append((unit, False))
    return graph


def find_differences(package: str, workspace: FeatureGraph) -> set[BuildUnit]:
    """Returns the topmost units whose features differ from the workspace's when only `package` is selected."""
    different: set[BuildUnit] = set()
    # `cargo check -p` ignores dev-dependencies, and `cargo test -p` includes them.
    for edges in ["normal,build", "normal,build,dev"]:
        graph = resolve_features(["--package", package], edges)
        units = {unit for unit, features in graph.features.items() if features != workspace.features[unit]}
        # Features are often passed down, so fixing a unit may also fix its dependencies.
        different |= units - graph.find_descendants(units)
    return different


def find_all_differences(packages: list[str], workspace: FeatureGraph) -> dict[str, set[BuildUnit]]:
    """Returns the differences of each package that has any."""
    with ThreadPoolExecutor(2) as pool:
        found = pool.map(lambda package: find_differences(package, workspace), packages)
        return {package: units for package, units in zip(packages, found, strict=True) if units}


def format_dependency(unit: BuildUnit, workspace: FeatureGraph) -> str:
    """Returns a manifest line that accepts any compatible version, so that Cargo.lock alone pins the version."""
    major, minor = unit.version.split(".")[:2]
    version = f"0.{minor}" if major == "0" else major
    features = json.dumps(workspace.features[unit])
    fields = f'version = "{version}", default-features = false, features = {features}'
    if any(other.name == unit.name and other.version != unit.version for other in workspace.features):
        return f'{unit.name}-{version.replace(".", "-")} = {{ package = "{unit.name}", {fields} }}\n'
    return f"{unit.name} = {{ {fields} }}\n"


def write_manifest(manifest: Path, units: set[BuildUnit], workspace: FeatureGraph) -> None:
    """Replaces the generated part of a manifest."""
    text = manifest.read_text().split(MARKER)[0] + MARKER
    for for_host, heading in [(False, ""), (True, "\n[build-dependencies]\n")]:
        text += heading + "".join(format_dependency(u, workspace) for u in sorted(units) if u.for_host == for_host)
    manifest.write_text(text)


def find_manifest(package: str) -> Path:
    """Returns the manifest of the last workspace-hack crate that a package depends on, directly or not."""
    names = {unit.name for unit in resolve_features(["--package", package], "normal,build,dev").features}
    for name, manifest in reversed(MANIFESTS.items()):
        if name in names:
            return manifest
    sys.exit(f"{package} must depend on a workspace-hack crate")


def generate(packages: list[str]) -> None:
    """Empties the manifests, then adds dependencies until no package resolves different features."""
    for manifest in MANIFESTS.values():
        write_manifest(manifest, set(), FeatureGraph())
    workspace = resolve_features(["--workspace"], "normal,build,dev")
    manifests = {package: find_manifest(package) for package in packages}
    for manifest in MANIFESTS.values():
        users = [package for package in packages if manifests[package] == manifest]
        units: set[BuildUnit] = set()
        while differences := find_all_differences(users, workspace):
            new = set().union(*differences.values()) - units
            if not new:
                sys.exit(f"cannot unify the features of these packages: {', '.join(differences)}")
            units |= new
            write_manifest(manifest, units, workspace)


def check(packages: list[str]) -> None:
    """Exits with an error if selecting any one package would compile a dependency again."""
    differences = find_all_differences(packages, resolve_features(["--workspace"], "normal,build,dev"))
    for package, units in differences.items():
        names = ", ".join(sorted({unit.name for unit in units}))
        print(f"`cargo test -p {package}` resolves other features than the workspace for: {names}", file=sys.stderr)
    if differences:
        sys.exit("run `python3 crates/workspace-hack/generate.py` and commit the result")


def main() -> None:
    """Runs the command line."""
    parser = argparse.ArgumentParser(description="Writes the dependencies of the workspace-hack crates.")
    parser.add_argument("--check", action="store_true", help="fail if they are out of date, and change nothing")
    action = check if parser.parse_args().check else generate
    metadata = json.loads(run_cargo("metadata", "--no-deps", "--format-version", "1"))
    action([package["name"] for package in metadata["packages"]])


if __name__ == "__main__":
    main()
