#!/usr/bin/env bash
# Builds a release into build/dist: wheels and archives for Linux, macOS and Windows, .deb and .rpm
# packages, a wheel of the client alone, an sdist, and their checksums. The same commit gives the
# same bytes on every machine with the same versions of Go and zlib.
#
#   deploy/dist.sh                          everything
#   PLATFORMS=linux/arm64 deploy/dist.sh    only some platforms
#   deploy/dist.sh compile                  only check that the program compiles and links
set -euo pipefail
cd "$(dirname "$0")/.."

all='linux/amd64 linux/arm64 darwin/amd64 darwin/arm64 windows/amd64'
if [ "${1:-}" = compile ]; then
	for platform in ${PLATFORMS:-$all}; do # windows/arm64 has the same source files as windows/amd64
		# The tests have compiled the packages for this machine and for Windows. For the others, inlining would take
		# a third of the time.
		flags=(-gcflags 'all=-l -dwarf=false')
		case $platform in "$(go env GOHOSTOS)/$(go env GOHOSTARCH)" | windows/amd64) flags=() ;; esac
		GOGC=400 CGO_ENABLED=0 GOOS=${platform%/*} GOARCH=${platform#*/} go build -trimpath -buildvcs=false \
			"${flags[@]}" -ldflags "-s -w" -o /dev/null .
		echo "compiled for $platform"
	done
	exit
fi

read -ra platforms <<<"${PLATFORMS:-$all windows/arm64}"
nfpm=github.com/goreleaser/nfpm/v2/cmd/nfpm@v2.48.0 # makes the .deb and .rpm packages
backend() { python3 -B deploy/python/pytasks_build.py "$@"; }
version=$(backend version)
# nfpm turns 1.2.0-dev0 into 1.2.0~dev0, which dpkg and rpm sort before 1.2.0.
package_version=$(sed -E 's/\.?([a-z])/-\1/' <<<"$version")
changed=$(date -r go.mod +%s)
if [ -e .git ]; then
	changed=$(git log -1 --format=%ct)
	tags=$(git tag --points-at HEAD --list 'v[0-9]*')
	if [ "$tags" ] && ! grep -qxF "v$version" <<<"$tags"; then
		echo "The tag is $tags, but taskpacks/python/client/pytasks/_version.py says $version. Make them agree." >&2
		exit 1
	fi
fi
export SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$changed} # time stamps in the packages

out=build/dist programs=build/programs
rm -rf "$out" "$programs"
mkdir -p "$out" build/bin
GOBIN=$PWD/build/bin go install "$nfpm"

backend programs "$programs" "${platforms[@]}"
for platform in "${platforms[@]}"; do
	os=${platform%/*} arch=${platform#*/}
	backend archive "$out" "$platform" "$programs"
	case $platform in
	*/amd64 | */arm64) backend wheel "$out" "$platform" "$programs" ;;
	esac
	if [ "$os" = linux ]; then # the packages are for one machine's service, so they have only its program
		for format in deb rpm; do
			BINARY=$programs/pytasks-linux-$arch ARCH=$arch VERSION=$package_version build/bin/nfpm package \
				--config deploy/package/nfpm.yaml --packager "$format" --target "$out/pytasks_${version}_linux_$arch.$format"
		done
	fi
done
backend wheel "$out"
backend sdist "$out"

(cd "$out" && sha256sum -- * >checksums.txt && cat checksums.txt)
