"""A base class for tests of the provider `aws` against moto."""

import collections
import copy
import json

from managed_cluster import (
    PATIENT_COORDINATORS,
    PROGRAM,
    ROWS,
    SMALL_WORKERS,
    ManagedClusterCase,
    read_example,
    write_script,
)
from mock_aws import SECRET, MockAws, error_response


class AwsCase(ManagedClusterCase):
    def setUp(self):
        super().setUp()
        self.aws = MockAws(self.folder)
        self.addCleanup(self.aws.close)
        self.environment |= {"AWS_ACCESS_KEY_ID": "operator", "AWS_SECRET_ACCESS_KEY": SECRET, "AWS_ALLOW_HTTP": "true"}
        self.environment |= {"AWS_ENDPOINT_URL": self.aws.url, "AWS_METADATA_ENDPOINT": self.aws.url}
        self.ec2, self.iam, self.s3, self.ssm = map(self.aws.client, ["ec2", "iam", "s3", "ssm"])
        self.s3.create_bucket(Bucket="lake")
        self.s3.put_object(Bucket="lake", Key="data/rows.csv", Body=ROWS)
        self.image = next(iter(self.aws.backend.amis))
        # A development build is too large to copy to every instance.
        write_script(self.folder / "program", f'exec {PROGRAM} "$@"')
        self.file = read_example("aws")
        self.file["workers"] |= SMALL_WORKERS | {"idle": "15s"}
        self.file["coordinators"] |= PATIENT_COORDINATORS
        self.file["aws"] |= {"endpoint": self.aws.url, "metadata_url": self.aws.url}
        self.file["aws"] |= {"image": self.image, "program": "program"}

    def list_workers(self):
        return self.aws.list_instances("sheaf-launch")

    def list_coordinators(self):
        return self.aws.list_instances("sheaf-settings")

    def read_policy(self, kind):
        """Returns the name of the role of the `worker`s or `coordinator`s, and the statements of its own policy."""
        role = next(role["RoleName"] for role in self.iam.list_roles()["Roles"] if role["RoleName"].endswith(kind))
        return role, self.iam.get_role_policy(RoleName=role, PolicyName="sheaf")["PolicyDocument"]["Statement"]

    def apply(self, codes=(5,)):
        """Runs `up` without waiting for the coordinators, which makes it exit with 5."""
        done = self.up(self.file, timeout="0s", codes=codes)
        self.assertEqual("no time to answer" in done.stderr, done.returncode == 5, done.stderr)
        return done

    def refuse(self, section, settings, message):
        file = copy.deepcopy(self.file)
        file[section] |= settings
        self.assertIn(message, self.up(file, timeout="0s", codes=(2,)).stderr)

    def interrupt_each_step(self, command=None):
        """Repeats a command, which fails after each new kind of change has taken effect. Returns those actions."""
        seen = set()

        def fail_after_each_new_change(action, parameters, execute):
            response = execute()
            if (action, *parameters) in seen or action.startswith(("Describe", "Get", "List")):
                return response
            seen.add((action, *parameters))
            return error_response(403, "UnauthorizedOperation")

        original, self.aws.intercept = self.aws.intercept, fail_after_each_new_change
        while (done := self.sheaf(command, codes=(0, 2)) if command else self.apply((2, 5))).returncode == 2:
            self.assertIn("UnauthorizedOperation: injected", done.stderr)
        self.aws.intercept = original
        return {action for action, *_ in seen}

    def count_resources(self):
        owned = {"Filters": [{"Name": "tag-key", "Values": ["sheaf-cluster"]}]}
        named = {"Key": "Name", "Option": "Contains", "Values": ["sheaf"]}
        resources = {
            "instances": self.aws.list_instances("sheaf-cluster"),
            "volumes": self.ec2.describe_volumes(**owned)["Volumes"],
            "interfaces": self.ec2.describe_network_interfaces(**owned)["NetworkInterfaces"],
            "addresses": self.ec2.describe_addresses()["Addresses"],
            "groups": self.ec2.describe_security_groups()["SecurityGroups"],
            "roles": self.iam.list_roles()["Roles"],
            "profiles": self.iam.list_instance_profiles()["InstanceProfiles"],
            "parameters": self.ssm.describe_parameters(ParameterFilters=[named])["Parameters"],
            "bundles": self.s3.list_objects_v2(Bucket="lake", Prefix="sheaf/clusters/").get("Contents", []),
        }
        return collections.Counter({kind: len(items) for kind, items in resources.items()})

    def check_role(self, expected_action):
        """Asserts that the coordinators' policy names every action that they have called."""
        policy = json.dumps(self.read_policy("coordinator"))
        self.assertIn(expected_action, self.aws.role_actions)
        self.assertEqual([action for action in self.aws.role_actions if f'"{action}"' not in policy], [])
