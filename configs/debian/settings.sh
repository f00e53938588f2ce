#!/bin/sh
# Prints /etc/flotilla/flotilla.toml of the package: the sample, with a data directory that is the same from any working
# directory. It must stay where the sample's is for the systemd unit: an upgrade replaces a file that nobody has edited.
set -eu
sed 's|^data_dir = .*|data_dir = "/var/lib/flotilla/flotilla-data"|' "$(dirname "$0")/../flotilla.toml"
