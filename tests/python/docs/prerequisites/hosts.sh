# shellcheck shell=bash
# Adds the Docker host `host-2`, with the images of the first host and with `deploy` in its home folder. The first
# host is at 192.0.2.1. pages.py sources this file after docker.sh, with the repository root as $1.

# shellcheck source=../../../../tools/docker.sh
. "$1/tools/docker.sh"
docker_second_host "$PWD/host-2"
ln -s "$1/deploy" host-2/deploy
