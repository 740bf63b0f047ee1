"""Tests with the real Nomad, Vault and Terraform provider."""
