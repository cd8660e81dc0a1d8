# Tests for `terraform test`. The provider is a mock, so nothing is sent to AWS.
mock_provider "aws" {
  mock_data "aws_iam_policy_document" {
    defaults = { json = "{}" }
  }
  mock_data "aws_region" {
    defaults = { region = "eu-west-1" }
  }
  mock_resource "aws_network_interface" {
    defaults = { private_ip = "192.0.2.1" }
  }
}

variables {
  subnet_ids          = ["subnet-a", "subnet-b", "subnet-c"]
  image_id            = "ami-1"
  client_cidrs        = ["192.0.2.0/24"]
  bucket              = "lake"
  store_prefix        = "sheaf"
  data_prefixes       = ["data"]
  bundle_key          = "sheaf-host.tar.gz"
  bundle_sha256       = "0000000000000000000000000000000000000000000000000000000000000000"
  authority_parameter = "/sheaf/authority"
}

run "every_member_gets_its_id_and_all_peers" {
  assert {
    condition = length(aws_instance.member) == 3 && alltrue([
      for id, instance in aws_instance.member : strcontains(
        yamldecode(instance.user_data).runcmd[0],
        "SHEAF_NODE_ID='${id}'\nexport SHEAF_PEERS='1=192.0.2.1:7433,2=192.0.2.1:7433,3=192.0.2.1:7433'"
      )
    ])
    error_message = "The user data has the wrong node ID or peers."
  }
}

run "a_new_image_or_bundle_leaves_the_members_alone" {
  command = plan
  variables {
    image_id      = "ami-2"
    bundle_sha256 = "1111111111111111111111111111111111111111111111111111111111111111"
  }
  assert {
    condition     = alltrue([for instance in aws_instance.member : instance.ami == "ami-1" && !strcontains(instance.user_data, var.bundle_sha256)])
    error_message = "All members would be changed at once."
  }
}

run "two_members_are_rejected" {
  command = plan
  variables {
    subnet_ids = ["subnet-a", "subnet-b"]
  }
  expect_failures = [var.subnet_ids]
}
