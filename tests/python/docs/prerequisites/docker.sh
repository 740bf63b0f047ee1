# shellcheck shell=bash
# Sets up a Docker host with the image `weft`, and with substitutes for the public images nginx, python and redis.
# pages.py sources this file in the namespaces in which it tests a page, with the repository root as $1.

# shellcheck source=../../../../tools/docker.sh
. "$1/tools/docker.sh"
docker_prepare
docker_start docker.log
docker_weft_image "$(dirname "$(realpath "$(type -P weft)")")"
docker_application_images
