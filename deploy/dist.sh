#!/usr/bin/env bash
# Builds a release into build/dist: wheels and archives for Linux and macOS, .deb and .rpm packages, a
# wheel of the client alone, an sdist, and their checksums. The same commit gives the same bytes on
# every machine with the same versions of Go and zlib.
#
#   deploy/dist.sh                          everything
#   PLATFORMS=linux/arm64 deploy/dist.sh    only some platforms
#   deploy/dist.sh compile                  only check that the program compiles and links
set -euo pipefail
cd "$(dirname "$0")/.."

platforms=${PLATFORMS:-linux/amd64 linux/arm64 darwin/amd64 darwin/arm64}
if [ "${1:-}" = compile ]; then
	for platform in $platforms; do
		# The tests have compiled this machine's packages. For the others, optimizing would take a quarter of the time.
		flags=(-gcflags 'all=-N -l -dwarf=false')
		[ "$platform" != "$(go env GOHOSTOS)/$(go env GOHOSTARCH)" ] || flags=()
		GOGC=400 CGO_ENABLED=0 GOOS=${platform%/*} GOARCH=${platform#*/} go build -trimpath -buildvcs=false \
			"${flags[@]}" -ldflags "-s -w" -o /dev/null .
		echo "compiled for $platform"
	done
	exit
fi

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
export SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$changed} # time stamps in the archives and packages

out=build/dist
rm -rf "$out"
mkdir -p "$out" build/bin
GOBIN=$PWD/build/bin go install "$nfpm"

for platform in $platforms; do
	os=${platform%/*} arch=${platform#*/}
	name=pytasks_${version}_${os}_$arch
	mkdir "$out/$name"
	CGO_ENABLED=0 GOOS=$os GOARCH=$arch go build -trimpath -buildvcs=false \
		-ldflags "-s -w -buildid=" -o "$out/$name/pytasks" .
	case $platform in
	linux/amd64 | linux/arm64 | darwin/*) backend wheel "$out" "$platform" "$out/$name/pytasks" ;;
	esac
	if [ "$os" = linux ]; then
		for format in deb rpm; do
			BINARY=$out/$name/pytasks ARCH=$arch VERSION=$package_version \
				build/bin/nfpm package --config deploy/package/nfpm.yaml --packager "$format" --target "$out/$name.$format"
		done
	fi
	cp LICENSE README.md "$out/$name/"
	tar --sort=name --owner=0 --group=0 --numeric-owner --mode=u=rwX,go=rX --mtime="@$SOURCE_DATE_EPOCH" \
		-C "$out" -c "$name" | gzip -n -9 >"$out/$name.tar.gz"
	rm -r "${out:?}/$name"
done
backend wheel "$out"
backend sdist "$out"

(cd "$out" && sha256sum -- * >checksums.txt && cat checksums.txt)
