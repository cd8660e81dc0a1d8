"""Changes, upgrades and losses of AWS clusters, against moto. `SHEAF_TEST_OLD_PROGRAM` is the previous release."""

import json
import os
import re
import time
from pathlib import Path

from aws_case import AwsCase
from managed_cluster import PROGRAM, wait_for, write_script
from mock_aws import UI_URL, error_response
from simulated_hosts import isolate_this_process, repeating

setUpModule = isolate_this_process
TABLE = "s3://lake/data/rows.csv"
STATEMENT = {"Effect": "Allow", "Action": "glue:GetTable", "Resource": "*"}
POLICY = json.dumps({"Version": "2012-10-17", "Statement": [STATEMENT]})
KEY = "arn:aws:kms:us-east-1:123456789012:key/"


class AwsChanges(AwsCase):
    def setUp(self):
        super().setUp()
        self.file["coordinators"] |= {"count": 1, "arguments": ["--election-timeout=3s"]}
        self.file["workers"] |= {"max": 1, "idle": "1h"}

    def start(self, flags="--no-trial"):
        self.before = self.count_resources()
        self.enterContext(repeating(self.aws.update_hosts))
        self.up(self.file, flags)
        self.add_state(TABLE)

    def finish(self):
        self.check_state()
        self.down()
        self.assertEqual(self.count_resources(), self.before)

    def list_tagged(self, key):
        """Returns the types of the resources that have a tag."""
        types = {tag["ResourceId"].split("-")[0] for tag in self.ec2.describe_tags()["Tags"] if tag["Key"] == key}
        role, _ = self.read_policy("worker")
        parameter = f"/{role.removesuffix('-worker')}/authority"
        others = {
            "role": self.iam.list_role_tags(RoleName=role)["Tags"],
            "profile": self.iam.get_instance_profile(InstanceProfileName=role)["InstanceProfile"]["Tags"],
            "parameter": self.ssm.list_tags_for_resource(ResourceType="Parameter", ResourceId=parameter)["TagList"],
        }
        return types | {name for name, tags in others.items() if any(tag["Key"] == key for tag in tags)}

    def test_settings_are_added_and_removed_but_manual_additions_stay(self):
        listed, manual, boundary = (
            self.iam.create_policy(PolicyName=name, PolicyDocument=POLICY)["Policy"]["Arn"] for name in "abc"
        )
        group = self.ec2.create_security_group(GroupName="ssh", Description="ssh")["GroupId"]
        before = self.count_resources()
        self.apply()
        [instance] = self.list_coordinators()
        role, original_statements = self.read_policy("worker")
        self.iam.attach_role_policy(RoleName=role, PolicyArn=manual)
        self.iam.put_role_policy(RoleName=role, PolicyName="manual", PolicyDocument=POLICY)
        self.ec2.create_tags(Resources=[instance.id], Tags=[{"Key": "manual", "Value": "1"}])

        def observe():
            policies = self.iam.list_attached_role_policies(RoleName=role)["AttachedPolicies"]
            groups = self.ec2.describe_security_groups()["SecurityGroups"]
            return (
                {policy["PolicyArn"] for policy in policies},
                boundary in str(self.iam.get_role(RoleName=role)),
                group in [item.id for item in instance.nics[0].group_set],
                any(rule.get("FromPort") == 7480 for item in groups for rule in item["IpPermissions"]),
            )

        original = self.file
        aws = {"policies": [listed], "permissions_boundary": boundary, "security_groups": [group], "disk_gib": 200}
        aws |= {"tags": {"cost center": "42"}, "kms_keys": [f"{KEY}data"], "read_only": ["s3://raw/events/"]}
        aws |= {"bucket_regions": {"raw": "eu-west-1"}}
        self.file = original | {"aws": original["aws"] | aws, "ui": {"url": UI_URL}, "allow": ["s3://raw"]}
        self.assertIn("`aws.disk_gib` applies to workers and new disks", self.apply().stderr)
        self.assertEqual(observe(), ({listed, manual}, True, True, True))
        self.assertEqual(self.list_tagged("cost center"), self.list_tagged("sheaf-cluster"))
        rights = {(item["Effect"], item["Action"][0]): item["Resource"] for item in self.read_policy("worker")[1]}
        self.assertEqual(rights["Allow", "kms:Decrypt"], [f"{KEY}data"])
        self.assertEqual(rights["Deny", "s3:PutObject"], ["arn:aws:s3:::raw/events/*", "arn:aws:s3:::raw/events"])
        stores = json.loads(re.search(b"SHEAF_STORES='(.*)'", self.aws.user_data[instance.id])[1])
        self.assertEqual([store["region"] for store in stores], ["eu-west-1", "us-east-1"])

        self.file = original
        self.interrupt_each_step()
        self.assertEqual(observe(), ({manual}, False, False, False))
        self.assertEqual(self.read_policy("worker")[1], original_statements)
        self.assertEqual((self.list_tagged("cost center"), self.list_tagged("manual")), (set(), {"i"}))
        self.down()
        self.assertEqual(self.count_resources(), before)

    def test_running_machines_get_new_settings(self):
        self.iam.create_role(RoleName="team", AssumeRolePolicyDocument="{}")
        self.iam.create_instance_profile(InstanceProfileName="team")
        self.iam.add_role_to_instance_profile(InstanceProfileName="team", RoleName="team")
        self.start("")
        [coordinator], [worker] = self.list_coordinators(), self.list_workers()

        self.file["workers"]["max"] = 2
        self.file["coordinators"] |= {"type": "m7i.xlarge", "extra_hosts": ["balancer.test"]}
        self.file["ui"] = {"url": UI_URL}
        self.up(self.file)
        self.assertEqual((self.list_coordinators(), coordinator.instance_type), ([coordinator], "m7i.xlarge"))
        self.assertIn(worker, self.list_workers())
        curl = ["curl", "-sS", "--cacert", self.home / "pki/ca.pem", "--connect-to", f"::{coordinator.private_ip}:"]
        self.assertIn("<title>", self.run_program(*curl, UI_URL).stdout)
        self.run_program(*curl, "https://balancer.test:7480")

        self.file["workers"]["types"] = ["c7i.large"]
        self.file["aws"] |= {"instance_profile": "team", "coordinator_instance_profile": "team", "private": True}
        self.file["aws"] |= {"disk_kms_key": f"{KEY}disks", "tags": {"team": "ml"}}
        self.up(self.file)
        wait_for(lambda: worker.state == "terminated")
        for instance in self.aws.list_instances("sheaf-cluster"):
            self.assertIn("instance-profile/team", str(self.ec2.describe_instances(InstanceIds=[instance.id])))
        *_, (launch, _) = self.aws.launches.values()
        self.assertEqual(launch["InstanceType"], "c7i.large")
        self.assertEqual(launch["BlockDeviceMappings"][0]["Ebs"]["KmsKeyId"], f"{KEY}disks")
        self.assertEqual(self.aws.list_instances("team"), self.aws.list_instances("sheaf-cluster"))
        self.assertEqual(self.count_resources()["addresses"], 0)

        # Only a new launch can tell which of two prices applies.
        [worker] = self.list_workers()
        self.file["workers"]["price_per_hour"] = 0.2
        self.up(self.file, "--no-trial")
        wait_for(lambda: worker.state == "terminated")
        self.finish()

    def test_a_new_value_of_the_connections_reaches_all_machines(self):
        def store_driver(name):
            connections = json.dumps([{"name": "crm", "driver": name, "uri": "crm"}])
            self.ssm.put_parameter(Name="/team/crm", Type="SecureString", Value=connections, Overwrite=True)

        def deny_reading(action, parameters, execute):
            return error_response(400, "AccessDeniedException") if action == "GetParameter" else execute()

        store_driver("first")
        self.file["aws"]["connections_parameter"] = "/team/crm"
        self.start("")
        original, self.aws.intercept = self.aws.intercept, deny_reading
        output = self.up(self.file).stderr
        self.assertEqual(("cannot tell whether" in output, "starting coordinator" in output), (True, False))

        self.aws.intercept = original
        store_driver("second")
        self.assertIn("the parameter /team/crm: modified", self.up(self.file).stdout)
        self.assertIn("driver `second`", self.sheaf("data head connection://crm/t --remote", codes=(1,)).stderr)
        self.finish()

    def check_rollback(self, changes, message):
        output = self.up(self.file | changes, codes=(1, 2, 5)).stderr
        self.assertIn(message, output)
        self.assertIn("the change was rolled back", output)
        self.assertNotIn("Stopped a unit", output)
        self.check_state()
        return output

    def test_failed_changes_say_why_and_are_rolled_back(self):
        def refuse_large_type(action, parameters, execute):
            started = map(
                self.aws.backend.get_instance, parameters["InstanceIds"] if action == "StartInstances" else []
            )
            is_refused = any(instance.instance_type == "m7i.48xlarge" for instance in started)
            return error_response(500, "InsufficientInstanceCapacity") if is_refused else execute()

        self.aws.intercept = refuse_large_type
        self.start()
        coordinators = self.file["coordinators"]
        self.check_rollback({"coordinators": coordinators | {"type": "m7i.48xlarge"}}, "InsufficientInstanceCapacity")
        self.check_rollback({"coordinators": coordinators | {"environment": {"SHEAF_STORES": "["}}}, "SHEAF_STORES")
        workers = self.file["workers"] | {"setup": ["echo $((6 * 7)) is missing; false"]}
        self.assertIn("is terminated: Client.", self.check_rollback({"workers": workers}, "42 is missing"))
        self.check_role("ec2:GetConsoleOutput")
        self.finish()

    def test_the_only_coordinator_loses_its_instance_and_then_its_disk(self):
        self.file["coordinators"]["arguments"].append("--backup-every=2s")
        self.start()
        complete = self.count_resources()
        self.aws.terminate(*self.list_coordinators())
        self.assertLessEqual({"DetachVolume", "AttachVolume", "StartInstances"}, self.interrupt_each_step())
        self.up(self.file, "--no-trial")
        self.check_state()
        self.assertEqual(self.count_resources(), complete)

        since = time.time()
        self.sheaf("roles grant grace viewer --namespace *")
        backups = {"Bucket": "lake", "Prefix": "sheaf/backups/"}
        wait_for(
            lambda: any(
                item["LastModified"].timestamp() > since - 1
                for item in self.s3.list_objects_v2(**backups).get("Contents", [])
            )
        )
        [instance] = self.list_coordinators()
        [disk] = instance.block_device_mapping.values()
        self.aws.terminate(instance)
        self.ec2.delete_volume(VolumeId=disk.volume_id)
        self.assertIn("up --restore", self.up(self.file, codes=(2,)).stderr)
        self.assertEqual(self.list_coordinators(), [])
        self.up(self.file, "--restore --no-trial")
        self.assertEqual(self.count_resources(), complete)
        self.finish()

    def start_previous_release(self):
        self.program = Path(os.environ["SHEAF_TEST_OLD_PROGRAM"]).resolve()
        write_script(self.folder / "old", f'exec {self.program} "$@"')
        self.file["aws"]["program"] = "old"
        self.start("")
        self.program = PROGRAM
        self.file["aws"]["program"] = "program"

    def test_a_failed_upgrade_returns_to_the_previous_release(self):
        self.start_previous_release()
        write_script(self.folder / "program", f'[ "$1" = coordinator ] || exec {PROGRAM} "$@"; echo damaged; exit 2')
        self.check_rollback({}, "damaged")
        self.finish()

    def test_three_coordinators_are_upgraded_one_at_a_time(self):
        self.file["coordinators"]["count"] = 3
        self.file["workers"]["min"] = 1
        self.start_previous_release()
        self.wait_for_workers(1)
        coordinators, [worker] = self.list_coordinators(), self.list_workers()
        running_at_stops = []

        def count_running(action, parameters, execute):
            if action == "StopInstances":
                exits = [self.folder / item.id / "sheaf-coordinator.service.exit" for item in coordinators]
                running_at_stops.append(sum(not file.exists() for file in exits))
            return execute()

        self.aws.intercept = count_running
        self.up(self.file)
        self.assertEqual(running_at_stops, [3, 3, 3])
        wait_for(lambda: worker.state == "terminated")
        for instance in self.aws.list_instances("sheaf-cluster"):
            self.assertIn(PROGRAM, (self.folder / instance.id / "bin/sheaf").read_text())
        self.assertEqual(self.count_resources()["bundles"], 1)

        # The disks now outlive their instances.
        for instance in coordinators:
            self.aws.terminate(instance)
        self.up(self.file)
        self.finish()
