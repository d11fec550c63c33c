disable_update_check = true

client {
  enabled           = true
  servers           = ["nomad-1", "nomad-2", "nomad-3"]
  cpu_total_compute = 1000
  network_interface = "eth0"

  # The machine is not in a cloud, so there is no metadata service to ask.
  options = {
    "fingerprint.denylist" = "env_aws,env_gce,env_azure,env_digitalocean,consul,vault"
    "driver.allowlist"     = "raw_exec"
  }
}

consul {
  auto_advertise   = false
  server_auto_join = false
  client_auto_join = false
}
