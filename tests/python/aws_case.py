"""A base class for tests of the provider `aws` against moto."""

import collections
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
from mock_aws import SECRET, MockAws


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

    def count_resources(self):
        owned = {"Filters": [{"Name": "tag-key", "Values": ["sheaf-cluster"]}]}
        resources = {
            "instances": self.aws.list_instances("sheaf-cluster"),
            "volumes": self.ec2.describe_volumes(**owned)["Volumes"],
            "interfaces": self.ec2.describe_network_interfaces(**owned)["NetworkInterfaces"],
            "addresses": self.ec2.describe_addresses()["Addresses"],
            "groups": self.ec2.describe_security_groups()["SecurityGroups"],
            "roles": self.iam.list_roles()["Roles"],
            "profiles": self.iam.list_instance_profiles()["InstanceProfiles"],
            "parameters": [item for item in self.ssm.describe_parameters()["Parameters"] if "sheaf" in item["Name"]],
            "bundles": self.s3.list_objects_v2(Bucket="lake", Prefix="sheaf/clusters/").get("Contents", []),
        }
        return collections.Counter({kind: len(items) for kind, items in resources.items()})

    def check_role(self, expected_action):
        """Asserts that the coordinators' policy names every action that they have called."""
        role = next(role["RoleName"] for role in self.iam.list_roles()["Roles"] if "coordinator" in role["RoleName"])
        policy = json.dumps(self.iam.get_role_policy(RoleName=role, PolicyName="sheaf")["PolicyDocument"])
        self.assertIn(expected_action, self.aws.role_actions)
        self.assertEqual([action for action in self.aws.role_actions if f'"{action}"' not in policy], [])
