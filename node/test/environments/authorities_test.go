package environments

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"io"
	"log"
	"net"
	"net/http/httptest"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"pytasks/node/test/harness"
	"pytasks/node/test/libraries"
)

// serveSigned starts an index with HTTPS, and returns the certificate of a new authority that has signed it.
func serveSigned(t *testing.T) (x *index, url, authority string) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	must(t, err)
	from, until := time.Now().Add(-time.Hour), time.Now().Add(time.Hour)
	ca := &x509.Certificate{
		Subject: pkix.Name{CommonName: rand.Text()}, NotBefore: from, NotAfter: until,
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
	}
	root, err := x509.CreateCertificate(rand.Reader, ca, ca, key.Public(), key)
	must(t, err)
	ca, err = x509.ParseCertificate(root)
	must(t, err)
	leaf, err := x509.CreateCertificate(rand.Reader, &x509.Certificate{
		Subject: pkix.Name{CommonName: "index"}, IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}, NotBefore: from, NotAfter: until,
	}, ca, key.Public(), key)
	must(t, err)
	x = &index{wheels: files{}}
	server := httptest.NewUnstartedServer(x)
	server.TLS = &tls.Config{Certificates: []tls.Certificate{{Certificate: [][]byte{leaf}, PrivateKey: key}}}
	server.Config.ErrorLog = log.New(io.Discard, "", 0) // refused certificates
	server.StartTLS()
	t.Cleanup(server.Close)
	return x, server.URL, string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: root}))
}

// noAuthorities removes those of this machine.
const noAuthorities = "env -u PIP_CERT -u REQUESTS_CA_BUNDLE -u CURL_CA_BUNDLE -u SSL_CERT_FILE -u SSL_CERT_DIR "

// withStore runs a command on a system that trusts only the authorities in the folder store.
const withStore = `unshare -rm sh -c 'mount --bind store /etc/ssl/certs && exec "$@"' - `

func TestCompanysAuthority(t *testing.T) {
	t.Parallel()
	harness.SkipIfShort(t)
	checkAuthorities(t, libraries.UV())
}

// TestCompanysAuthorityWithOldUV uses the oldest uv that the client accepts, whose variables have other names.
func TestCompanysAuthorityWithOldUV(t *testing.T) {
	harness.LeaveToTestAll(t)
	l := newLaptop(t, python)
	l.sh(true, libraries.UV()+" pip install -q --target old uv==0.9.0")
	checkAuthorities(t, l.home+"/old/bin/uv")
}

func checkAuthorities(t *testing.T, uv string) {
	if out, err := exec.Command("unshare", "-rm", "true").CombinedOutput(); err != nil {
		t.Skipf("cannot create namespaces here: %v %s", err, out)
	}
	company, url, authority := serveSigned(t)
	_, secondURL, secondAuthority := serveSigned(t)
	company.add(forNodes(t, "fast", "2.0", ""))
	certificates := t.TempDir()
	node := startAlone(t, []string{
		"PATH=" + filepath.Dir(uv) + ":/usr/bin:/bin", "UV_DEFAULT_INDEX=" + url, "UV_HTTP_RETRIES=0", "PIP_CERT=",
		"REQUESTS_CA_BUNDLE=" + certificates + "/company", "SSL_CERT_FILE=" + certificates + "/second",
	}, "--python", python)
	l := newLaptop(t, python, node).withIndex(url)
	l.write(certificates, files{"company": authority, "second": secondAuthority})
	l.write(l.home, files{"named/company": authority, "second": secondAuthority})
	l.installCompiled("fast", files{})

	// This is what the client does to fetch a wheel. A whole call for each row would take seconds.
	l.write(l.home, files{"fetch.py": `import os
from pytasks._environment.fetch import target, uv
linux = target.Target("linux/amd64", "2.28")
print(uv.UV(os.getcwd(), True, print).pip(["compile", "-", "--no-cache", "--no-header", "--no-annotate"], "fast", linux, "", True))`})
	run := func(variables string) string {
		return withStore + noAuthorities + "UV=" + uv + " " + variables + " python fetch.py"
	}
	l.write(l.home, files{"store/ca-certificates.crt": secondAuthority})
	l.fails(run(""), "could not reach its package index", "UnknownIssuer")
	for _, variables := range []string{
		"PIP_CERT=named/company SSL_CERT_FILE=second",
		"PIP_CERT=named",
		"REQUESTS_CA_BUNDLE=named/company",
		"CURL_CA_BUNDLE=named/company",
		"SSL_CERT_FILE=named/company PIP_EXTRA_INDEX_URL=" + secondURL, // only the system trusts that one
	} {
		l.prints(run(variables), "fast==2.0")
	}
	l.write(l.home, files{"cert.conf": "[global]\nindex-url = " + url + "\ncert = " + l.home + "/named/company"})
	l.prints(run("PIP_CONFIG_FILE=cert.conf"), "fast==2.0")

	// Like a Mac's, this store is not in a file that the client knows.
	l.sh(true, "rm store/*; cp named/company store/0123abcd.0")
	l.prints(run("SSL_CERT_FILE=second"), "fast==2.0")
	l.write(l.home, files{"store/ca-certificates.crt": authority})
	call := l.call("import fast; return fast.x", local)
	l.prints(withStore+noAuthorities+"UV="+uv+" "+elsewhere+call, "for nodes 2.0")
	checkNotStored(t, node, "for-the-laptop")

	l.write(l.home, files{"call.py": `# /// script
# dependencies = ["fast"]
# ///
import importlib.metadata, pytasks

def installer():
    return importlib.metadata.distribution("fast").read_text("INSTALLER")

if __name__ == "__main__":
    print(pytasks.Executor(environment="nodes").submit(installer).result())
`})
	l.prints(call, "uv")
}
