#!/usr/bin/env bash
# Writes the Dockerfile's two images, weft and weft-sidecar, as archives. tools/release.sh calls this script.
#   tools/image-archives.sh VERSION COMMIT LAYERS OUT    LAYERS has the files of each architecture: amd64.tar and arm64.tar
# weft-image-VERSION-oci.tar is an OCI image layout with a multi-architecture index for each image.
# weft-image-VERSION-ARCHITECTURE.tar.gz has the format of `docker save`, because Docker 20.10 cannot load an OCI layout.
# SOURCE_DATE_EPOCH sets the creation time, and GZIP_LEVEL the compression.
set -euo pipefail
shopt -s inherit_errexit
version=${1:-} commit=${2:-} layers=${3:+$(realpath -e "$3")} out=${4:+$(realpath -e "$4")}
cd "$(dirname "$0")/.."
. tools/lib.sh
. tools/architectures.sh

IMAGES=(weft weft-sidecar)
# tests/release.sh compares these settings with the Dockerfile's.
declare -A SETTINGS=(
  [weft]='"User": "65532:65532", "Entrypoint": ["/weft"], "Volumes": {"/data": {}}'
  [weft-sidecar]='"User": "101:101", "Entrypoint": ["/envoy"]'
)
MEDIA_TYPE=application/vnd.oci.image

main() {
  local architecture image
  epoch=${SOURCE_DATE_EPOCH:-$(date +%s)}
  work=$(mktemp -d)
  trap 'rm -rf "$work"' EXIT
  mkdir -p "$work/oci/blobs/sha256"
  for architecture in "${ARCHITECTURES[@]}"; do
    write_docker_archive "$architecture"
    add_manifests "$architecture"
  done
  for image in "${IMAGES[@]}"; do add_index "$image"; done | image_index >"$work/oci/index.json"
  echo '{"imageLayoutVersion": "1.0.0"}' >"$work/oci/oci-layout"
  archive -C "$work/oci" -cf "$out/weft-image-$version-oci.tar" oci-layout index.json blobs
}

# write_docker_archive ARCHITECTURE leaves the configurations in $work/ARCHITECTURE, so that both formats have the same image IDs.
write_docker_archive() {
  local folder=$work/$1 image layer_digest
  mkdir "$folder"
  ln -s "$layers/$1.tar" "$folder/layer.tar"
  layer_digest=$(sha256 "$folder/layer.tar")
  for image in "${IMAGES[@]}"; do
    image_config "$1" "$layer_digest" "${SETTINGS[$image]}" >"$folder/$image.json"
    echo "{\"Config\": \"$image.json\", \"RepoTags\": [\"$image:$version\"], \"Layers\": [\"layer.tar\"]}"
  done | jq --slurp . >"$folder/manifest.json"
  archive -C "$folder" --dereference -c manifest.json "${IMAGES[@]/%/.json}" layer.tar | compress >"$out/weft-image-$version-$1.tar.gz"
}

# image_config ARCHITECTURE LAYER-SHA256 SETTINGS
image_config() {
  local created
  created=$(date --utc --date="@$epoch" +%FT%TZ)
  cat <<EOF
{"architecture": "$1", "os": "linux", "created": "$created",
 "config": {$3, "WorkingDir": "/",
   "Env": ["PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"],
   "Labels": {"org.opencontainers.image.version": "$version", "org.opencontainers.image.revision": "$commit"}},
 "history": [{"created": "$created", "created_by": "tools/release.sh"}],
 "rootfs": {"type": "layers", "diff_ids": ["sha256:$2"]}}
EOF
}

# add_manifests ARCHITECTURE stores a manifest for each image, and appends its descriptor to $work/IMAGE.manifests.
add_manifests() {
  local image layer config
  layer=$(compress <"$layers/$1.tar" | add_blob layer.v1.tar+gzip)
  for image in "${IMAGES[@]}"; do
    config=$(add_blob config.v1+json <"$work/$1/$image.json")
    echo "{\"schemaVersion\": 2, \"mediaType\": \"$MEDIA_TYPE.manifest.v1+json\", \"config\": $config, \"layers\": [$layer]}" |
      add_blob manifest.v1+json | jq --arg architecture "$1" '.platform = {$architecture, os: "linux"}' >>"$work/$image.manifests"
  done
}

# add_index IMAGE stores the index of the image's manifests, and prints its descriptor.
# skopeo selects an image by the first annotation, and containerd names the image by the second. That name
# includes a registry host, because the kubelet would not find the image otherwise.
add_index() {
  image_index <"$work/$1.manifests" | add_blob index.v1+json |
    jq --arg image "$1" --arg name "localhost/$1:$version" \
      '.annotations = {"org.opencontainers.image.ref.name": $image, "io.containerd.image.name": $name}'
}

# Reads descriptors, and prints an index that lists them.
image_index() {
  jq --slurp --arg type "$MEDIA_TYPE.index.v1+json" '{schemaVersion: 2, mediaType: $type, manifests: .}'
}

# add_blob MEDIA-TYPE-SUFFIX stores the standard input under its digest, and prints its descriptor.
add_blob() {
  local file digest
  file=$(mktemp -p "$work")
  cat >"$file"
  digest=$(sha256 "$file")
  echo "{\"mediaType\": \"$MEDIA_TYPE.$1\", \"digest\": \"sha256:$digest\", \"size\": $(stat -c %s "$file")}"
  mv "$file" "$work/oci/blobs/sha256/$digest"
}

sha256() { sha256sum <"$1" | cut -d' ' -f1; }

compress() { gzip -n "-${GZIP_LEVEL:-9}"; }

# Runs tar with a fixed owner and modification time, so that the archive is reproducible.
archive() { tar --sort=name --mtime="@$epoch" --numeric-owner --owner=0 --group=0 --mode=go=rX "$@"; }

[ $# = 4 ] || die "usage: tools/image-archives.sh VERSION COMMIT LAYERS OUT"
main
