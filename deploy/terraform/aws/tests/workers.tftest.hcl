# Tests for `terraform test`. The provider is a mock, so nothing is sent to AWS.
mock_provider "aws" {
  mock_data "aws_iam_policy_document" {
    defaults = { json = "{}" }
  }
  mock_data "aws_region" {
    defaults = { region = "eu-west-1" }
  }
}

variables {
  image_id                      = "ami-1"
  subnet_ids                    = ["subnet-a"]
  coordinator_security_group_id = "sg-1"
  bucket                        = "lake"
  prefixes                      = ["sheaf", "data"]
  bundle_key                    = "sheaf-host.tar.gz"
  bundle_sha256                 = "0000000000000000000000000000000000000000000000000000000000000000"
  credential_parameter          = "/sheaf/worker"
}

run "workers_join_all_coordinators_and_are_replaced_when_unhealthy" {
  command = plan
  variables {
    coordinator_hosts = ["c1", "c2", "c3"]
  }
  assert {
    condition     = strcontains(yamldecode(local.user_data).runcmd[0], "SHEAF_JOIN='c1:7433,c2:7433,c3:7433'")
    error_message = "The user data has the wrong addresses."
  }
  assert {
    condition     = strcontains(local.user_data, "SHEAF_ON_UNHEALTHY='poweroff'")
    error_message = "An unhealthy instance would keep running."
  }
}

run "a_single_coordinator_is_accepted" {
  command = plan
  variables {
    coordinator_host = "c1"
  }
  assert {
    condition     = strcontains(local.user_data, "SHEAF_JOIN='c1:7433'")
    error_message = "The user data has the wrong address."
  }
}

run "a_coordinator_is_required" {
  command         = plan
  expect_failures = [aws_launch_template.worker]
}
