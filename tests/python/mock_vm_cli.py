"""Stand-ins for `gcloud` and `az`, which accept only the commands and options that are listed here.

`mock_vm_cli.py FOLDER gcloud|az ARGUMENT...`: a machine is the file FOLDER/NAME.vm, and its console is
FOLDER/NAME/console.log. The files `full` and `offline` cause errors.
"""

import argparse
import json
import re
import sys
from pathlib import Path

import jmespath

# An option that ends in `=` takes a value, and one that ends in `+` takes several.
GLOBAL_OPTIONS = {
    "gcloud": "--project= --quiet",
    "az": "--subscription= --resource-group= --only-show-errors --output=",
}
COMMANDS = {
    "gcloud compute instances create": """name= --zone= --labels= --metadata-from-file= --no-restart-on-failure
        --machine-type= --image-family= --image-project= --boot-disk-size= --service-account= --scopes= --no-address
        --provisioning-model= --instance-termination-action=""",
    "gcloud compute instances list": "--filter= --format=",
    "gcloud compute instances get-serial-port-output": "name= --zone=",
    "gcloud compute instances delete": "name= --zone=",
    "az vm create": """--name= --subnet= --public-ip-address= --nsg= --os-disk-delete-option= --nic-delete-option+
        --custom-data= --tags+ --size= --image= --os-disk-size-gb= --priority= --eviction-policy= --admin-username=
        --ssh-key-values+ --assign-identity+""",
    "az vm boot-diagnostics enable": "--name=",
    "az vm boot-diagnostics get-boot-log": "--name=",
    "az vm list": "--query=",
    "az vm delete": "--name= --yes --no-wait",
    "az network nic list": "--query=",
    "az network nic delete": "--name=",
}
FOLDER = Path(sys.argv[1])


def parse(words):
    [command] = (command for command in COMMANDS if " ".join(words).startswith(f"{command} "))
    parser = argparse.ArgumentParser(command, allow_abbrev=False)
    for option in f"{GLOBAL_OPTIONS[words[0]]} {COMMANDS[command]}".split():
        kind = {"=": {}, "+": {"nargs": "+"}}.get(option[-1], {"action": "store_true"})
        parser.add_argument(option.rstrip("=+"), **kind)
    return command, parser.parse_args(words[len(command.split()) :])


def create(name, kind, tags, **fields):
    assert re.fullmatch("[a-z][-a-zA-Z0-9]{,62}", name), name
    staged = FOLDER / f"{name}.new"
    staged.write_text(json.dumps({"name": name, "tags": dict(tag.split("=") for tag in tags), **fields}))
    staged.rename(FOLDER / f"{name}.{kind}")


def read_all(kind):
    return [json.loads(path.read_text()) for path in FOLDER.glob(f"*.{kind}")]


def read_console(name, prefix):
    lines = (FOLDER / name / "console.log").read_text().splitlines()
    return "".join(f"{prefix}: {line}\r\n" for line in lines) + "systemd[1]: Started another unit.\r\n"


def run_gcloud(verb, options):
    match verb:
        case "create" if (FOLDER / "full").exists():
            sys.exit("ERROR: Could not fetch resource:\n---\ncode: ZONE_RESOURCE_POOL_EXHAUSTED")
        case "create":
            script = Path(options.metadata_from_file.removeprefix("startup-script=")).read_text()
            create(options.name, "vm", options.labels.split(","), script=script, zone=options.zone)
        case "list":
            assert options.format == "value(labels.sheaf-launch,zone.basename(),status)"
            label, pattern = options.filter.removeprefix("labels.").split("~")
            for machine in read_all("vm"):
                if re.search(pattern, machine["tags"][label]):
                    print(machine["tags"]["sheaf-launch"], machine["zone"], "RUNNING", sep="\t")
        case "get-serial-port-output":
            print(read_console(options.name, 'runner[9]: Metadata key("startup-script"), command("/bin/bash")'))
        case "delete":
            path = FOLDER / f"{options.name}.vm"
            assert json.loads(path.read_text())["zone"] == options.zone
            path.unlink()


def run_az(command, options):
    match command.split()[-2:]:
        case ["vm", "create"]:
            create(f"{options.name}VMNic", "nic", options.tags)
            if (FOLDER / "full").exists():
                sys.exit("ERROR: (OperationNotAllowed) Operation could not be completed: the quota is exceeded.")
            script = Path(options.custom_data).read_text()
            create(options.name, "vm", options.tags, script=script, provisioningState="Succeeded")
        case [kind, "list"]:
            print(*jmespath.search(options.query, read_all(kind)), sep="\n")
        case [_, "get-boot-log"]:
            print(json.dumps(read_console(options.name, "[   31.4] cloud-init[9]")))
        case [kind, "delete"]:
            for name in (f"{options.name}.{kind}", f"{options.name}VMNic.nic"):
                (FOLDER / name).unlink(missing_ok=True)


if __name__ == "__main__":
    command, options = parse(sys.argv[2:])
    if (FOLDER / "offline").exists():
        sys.exit("ERROR: please log in")
    if sys.argv[2] == "gcloud":
        run_gcloud(command.split()[-1], options)
    else:
        run_az(command, options)
