"""Runs the cross-file checks of check.sh and extracts input for its validators: check.py WORK SCHEMA."""

import json
import re
import sys
from pathlib import Path
from typing import Any

import jsonschema
import yaml

WORK = Path(sys.argv[1])
SUFFIXES = {"gauge": [""], "counter": ["_total"], "info": ["_info"], "histogram": ["_bucket", "_sum", "_count"]}


def read(file: str | Path) -> str:
    """Returns the text of a UTF-8 file."""
    return Path(file).read_text(encoding="utf-8")


def refuse(what: str, names: set[str]) -> None:
    """Exits with an error that lists the offending names, if there are any."""
    if names:
        sys.exit(f"{what}: {', '.join(sorted(names))}")


def cloud_init() -> None:
    """Validates the cloud-init files against their schema and extracts their commands for shellcheck."""
    for file in Path("vm").glob("cloud-init*.yaml"):
        config = yaml.safe_load(re.sub(r"\$\{\w+\}", "true", read(file)))
        jsonschema.Draft4Validator(json.loads(read(sys.argv[2]))).validate(config)
        (WORK / f"{file.stem}.sh").write_text("\n".join(["#!/bin/sh", *config["runcmd"]]))


def pods(objects: list[dict[str, Any]]) -> None:
    """Schemas know neither which variables are set nor which volumes there are."""
    maps = {o["metadata"]["name"]: o["data"] for o in objects if o["kind"] == "ConfigMap"}
    for spec in (o["spec"] for o in objects if "template" in o.get("spec", {})):
        pod = spec["template"]["spec"]
        volumes = {v["name"] for v in pod["volumes"]} | {
            c["metadata"]["name"] for c in spec.get("volumeClaimTemplates", [])
        }
        refuse("no such ConfigMap", {v["configMap"]["name"] for v in pod["volumes"] if "configMap" in v} - set(maps))
        for container in pod["containers"] + pod.get("initContainers", []):
            known = {variable["name"] for variable in container.get("env", [])}
            known.update(
                *(maps[s["configMapRef"]["name"]] for s in container.get("envFrom", []) if "configMapRef" in s)
            )
            refuse("no such variable", set(re.findall(r"\$\((\w+)\)", str(container.get("args")))) - known)
            refuse("no such volume", {mount["name"] for mount in container["volumeMounts"]} - volumes)


def as_autoscaler(scaler: dict[str, Any]) -> dict[str, Any]:
    """KEDA's schema is not at hand; that of the object which it makes is."""
    spec = scaler["spec"]
    return {
        "apiVersion": "autoscaling/v2",
        "kind": "HorizontalPodAutoscaler",
        "metadata": scaler["metadata"],
        "spec": {
            "scaleTargetRef": {"kind": "Deployment", **spec["scaleTargetRef"]},
            "minReplicas": spec["minReplicaCount"],
            "maxReplicas": spec["maxReplicaCount"],
            **spec["advanced"]["horizontalPodAutoscalerConfig"],
        },
    }


def alerts() -> None:
    """Checks that every alert is tested both silent and firing."""
    rules = [rule for group in yaml.safe_load(read("monitoring/rules.yaml"))["groups"] for rule in group["rules"]]
    cases = [
        case for test in yaml.safe_load(read("monitoring/rules.test.yaml"))["tests"] for case in test["alert_rule_test"]
    ]
    tested = {c["alertname"] for c in cases if c["exp_alerts"]} & {c["alertname"] for c in cases if not c["exp_alerts"]}
    refuse("not tested both silent and firing", {rule["alert"] for rule in rules} - tested)


def queries(scaler: dict[str, Any]) -> None:
    """Writes the queries of the dashboard and the autoscaler as recording rules, so that promtool can check them."""
    panels = json.loads(read("monitoring/dashboard.json"))["panels"]
    found = [
        target["expr"].replace("$__rate_interval", "5m") for panel in panels for target in panel.get("targets", [])
    ]
    found += [trigger["metadata"]["query"] for trigger in scaler["spec"]["triggers"]]
    rules = [{"record": f"query:{number}", "expr": query} for number, query in enumerate(found)]
    (WORK / "queries.yaml").write_text(yaml.safe_dump({"groups": [{"name": "queries", "rules": rules}]}))


def metrics(scaler: dict[str, Any]) -> None:
    """Checks that the alerts, the dashboard and the autoscaler use only documented metrics."""
    rows = re.findall(
        rf"^\| `(sheaf_\w+)` \| ({'|'.join(SUFFIXES)}) \|", read("../docs/reference/metrics.md"), re.MULTILINE
    )
    used = re.findall(r"\bsheaf_\w+", read("monitoring/rules.yaml") + read("monitoring/dashboard.json") + str(scaler))
    refuse(
        "not in docs/reference/metrics.md",
        set(used) - {name + suffix for name, kind in rows for suffix in SUFFIXES[kind]},
    )


def main() -> None:
    """Runs all checks and writes the extracted files to the work directory."""
    objects = list(yaml.safe_load_all(read(WORK / "example.yaml")))
    (scaler,) = (o for o in objects if o["kind"] == "ScaledObject")
    (WORK / "built-in.yaml").write_text(yaml.safe_dump_all(as_autoscaler(o) if o is scaler else o for o in objects))
    cloud_init()
    pods(objects)
    alerts()
    queries(scaler)
    metrics(scaler)


main()
