// Package fetch downloads packs, and finds them by name in indexes. URLs may come from people that
// we do not trust, so fetch refuses addresses of the node's own machine, and of services that give
// secrets to the machine.
//
// It does not store or unpack anything. Start reading at Client.Get.
package fetch

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"pytasks/taskpacks"
	"pytasks/taskpacks/textfile"
	"pytasks/taskpacks/typo"
)

// maxRedirects is how many redirects a download may follow.
const maxRedirects = 5

// ErrTooLarge matches the error for a download above its size limit.
var ErrTooLarge = errors.New("the download is too large")

type sizeError string

func (e sizeError) Error() string { return string(e) }
func (e sizeError) Unwrap() error { return ErrTooLarge }

// Config configures a Client.
type Config struct {
	// AllowPrivate permits the addresses listed at ErrAddress. It also makes the client use the
	// proxy from the environment variables HTTPS_PROXY, HTTP_PROXY and NO_PROXY. Otherwise the
	// client uses no proxy, because the proxy would look up host names itself, and the client could
	// not check the addresses.
	AllowPrivate bool
	MaxBytes     int64         // limit for a download; 0 means 64 MiB
	Timeout      time.Duration // limit for a download with all redirects; 0 means 60 s
	UserAgent    string        // "" means "pytasks"
}

// Client downloads files. It is safe for concurrent use, and keeps no connections open between
// downloads.
type Client struct {
	cfg   Config
	http  http.Client
	guard guard
}

// New returns a Client.
func New(cfg Config) *Client {
	cfg.MaxBytes = cmp.Or(cfg.MaxBytes, 64<<20)
	cfg.Timeout = cmp.Or(cfg.Timeout, time.Minute)
	cfg.UserAgent = cmp.Or(cfg.UserAgent, "pytasks")
	c := &Client{cfg: cfg, guard: refuse}
	dialer := &net.Dialer{Timeout: 15 * time.Second}
	transport := &http.Transport{
		DialContext:            dialer.DialContext,
		TLSHandshakeTimeout:    15 * time.Second,
		MaxResponseHeaderBytes: 64 << 10,
		ForceAttemptHTTP2:      true,
		DisableKeepAlives:      true,
		DisableCompression:     true, // the checksum and the limit apply to the bytes that the server sends
	}
	if cfg.AllowPrivate {
		transport.Proxy = http.ProxyFromEnvironment
	} else {
		dialer.ControlContext = c.control
	}
	c.http = http.Client{Transport: transport, CheckRedirect: checkRedirect}
	return c
}

// Get downloads an http or https URL, writes the content to w and returns its SHA-256 in hex. It
// follows up to five redirects, but none from https to http. After an error, do not use what was
// written to w.
//
// Errors contain the URL without its password and query. They wrap ErrAddress if the address is
// refused, and the cause of ctx if ctx has ended.
func (c *Client) Get(ctx context.Context, address string, w io.Writer) (sha256hex string, err error) {
	u, err := url.Parse(address)
	if failed, ok := errors.AsType[*url.Error](err); ok {
		return "", fmt.Errorf("fetch: invalid URL: %w", failed.Err)
	}
	switch {
	case u.Scheme == "http" || u.Scheme == "https":
		return c.get(ctx, u, w, c.cfg.MaxBytes)
	case u.Scheme == "file":
		return "", fmt.Errorf("fetch %s: files on this machine are not allowed: use http or https", shown(u))
	}
	return "", fmt.Errorf("fetch %s: unknown scheme %q: use http or https", shown(u), u.Scheme)
}

func (c *Client) get(ctx context.Context, u *url.URL, w io.Writer, limit int64) (string, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, c.cfg.Timeout, fmt.Errorf("it took longer than %s", c.cfg.Timeout))
	defer cancel()

	request, err := http.NewRequestWithContext(ctx, http.MethodGet, u.String(), nil)
	if err != nil {
		return "", fmt.Errorf("fetch %s: %w", shown(u), err)
	}
	request.Header.Set("User-Agent", c.cfg.UserAgent)
	answer, err := c.http.Do(request)
	if err != nil {
		return "", c.explain(ctx, request, err)
	}
	defer answer.Body.Close()
	switch {
	case answer.StatusCode != http.StatusOK:
		return "", fmt.Errorf("fetch %s: the server answered %d %s",
			shown(answer.Request.URL), answer.StatusCode, http.StatusText(answer.StatusCode))
	case answer.ContentLength > limit:
		return "", fmt.Errorf("fetch %s: %w", shown(u),
			sizeError(fmt.Sprintf("the file has %d bytes, but the limit is %d", answer.ContentLength, limit)))
	}
	sum, err := copyBounded(w, answer.Body, limit)
	if cause := context.Cause(ctx); err != nil && cause != nil {
		err = cause
	}
	if err != nil {
		return "", fmt.Errorf("fetch %s: %w", shown(u), err)
	}
	return sum, nil
}

// explain returns the error of a failed request, with the last redirect, and a hint if a proxy is
// configured but not used.
func (c *Client) explain(ctx context.Context, request *http.Request, err error) error {
	address := shown(request.URL)
	if failed, ok := errors.AsType[*url.Error](err); ok {
		err = failed.Err
		if last, parseErr := url.Parse(failed.URL); parseErr == nil && shown(last) != address {
			address += ", redirected to " + shown(last)
		}
	}
	if cause := context.Cause(ctx); cause != nil {
		err = cause
	}
	hint := ""
	if proxy, _ := http.ProxyFromEnvironment(request); proxy != nil && !c.cfg.AllowPrivate && !errors.Is(err, ErrAddress) {
		hint = " (to use the proxy from the environment variables, start the node with --allow-private)"
	}
	return fmt.Errorf("fetch %s: %w%s", address, err, hint)
}

// shown returns a URL for errors and logs, without passwords and signatures.
func shown(u *url.URL) string {
	plain := *u
	plain.User, plain.RawQuery, plain.Fragment = nil, "", ""
	return plain.String()
}

func checkRedirect(request *http.Request, via []*http.Request) error {
	switch {
	case len(via) > maxRedirects:
		return fmt.Errorf("more than %d redirects", maxRedirects)
	case request.URL.Scheme != "http" && request.URL.Scheme != "https":
		return fmt.Errorf("a redirect to the scheme %q is not allowed", request.URL.Scheme)
	case request.URL.Scheme == "http" && via[len(via)-1].URL.Scheme == "https":
		return errors.New("a redirect from https to http is not allowed")
	}
	return nil
}

// readFile reads an index from a file.
func readFile(u *url.URL, w io.Writer, limit int64) error {
	if u.Host != "" && u.Host != "localhost" {
		return fmt.Errorf("fetch %s: this file is on another machine: use file:///path for a file on this one", shown(u))
	}
	info, err := os.Stat(u.Path)
	switch {
	case err != nil:
		return fmt.Errorf("fetch: %w", err)
	case !info.Mode().IsRegular():
		return fmt.Errorf("fetch %s: it is not a file", u.Path)
	case info.Size() > limit:
		return fmt.Errorf("fetch %s: the file has %d bytes, but the limit is %d", u.Path, info.Size(), limit)
	}
	f, err := os.Open(u.Path)
	if err != nil {
		return fmt.Errorf("fetch: %w", err)
	}
	defer f.Close()
	if _, err := copyBounded(w, f, limit); err != nil {
		return fmt.Errorf("fetch %s: %w", u.Path, err)
	}
	return nil
}

// copyBounded copies up to limit bytes and returns their SHA-256. It returns an error if there are
// more.
func copyBounded(w io.Writer, r io.Reader, limit int64) (string, error) {
	hash := sha256.New()
	n, err := io.Copy(io.MultiWriter(w, hash), io.LimitReader(r, limit))
	if err != nil {
		return "", err
	}
	if n == limit {
		switch _, err := io.ReadFull(r, make([]byte, 1)); err {
		case io.EOF:
		case nil:
			return "", sizeError(fmt.Sprintf("it has more than %d bytes", limit))
		default:
			return "", err
		}
	}
	return hex.EncodeToString(hash.Sum(nil)), nil
}

// ErrAddress means that a URL leads to an address that only this machine or its local link can
// reach: loopback (127.0.0.0/8, ::1), link-local (169.254.0.0/16, fe80::/10), unspecified,
// multicast or broadcast. At link-local addresses, cloud providers give secrets to virtual
// machines. Private networks such as 10.0.0.0/8 are allowed, because packs are often stored there.
var ErrAddress = errors.New("downloads from this address need --allow-private")

// guard returns an error if the client must not connect to an address.
type guard func(netip.Addr) error

// control is called for each connection, after the host name was looked up. Checking earlier is not
// safe, because a name can change its address between the check and the connection, and a redirect
// can lead anywhere.
func (c *Client) control(_ context.Context, _, address string, _ syscall.RawConn) error {
	to, err := netip.ParseAddrPort(address)
	if err != nil {
		return fmt.Errorf("dial %s: %w", address, err)
	}
	return c.guard(to.Addr())
}

// metadata are the addresses at which cloud providers give secrets to virtual machines, except for
// link-local ones.
var metadata = []netip.Addr{
	netip.MustParseAddr("fd00:ec2::254"), netip.MustParseAddr("fd20:ce::254"), netip.MustParseAddr("100.100.100.200"),
}

var (
	broadcast   = netip.MustParseAddr("255.255.255.255")
	thisNetwork = netip.MustParsePrefix("0.0.0.0/8")
	// holdIPv4 lists the networks whose addresses contain an IPv4 address, and its position: NAT64,
	// 6to4, IPv4-compatible.
	holdIPv4 = map[netip.Prefix]int{
		netip.MustParsePrefix("64:ff9b::/96"): 12, netip.MustParsePrefix("2002::/16"): 2, netip.MustParsePrefix("::/96"): 12,
	}
)

func refuse(addr netip.Addr) error {
	kind := kindOf(addr)
	if kind == "" {
		return nil
	}
	return fmt.Errorf("%s (%s): %w", addr, kind, ErrAddress)
}

// kindOf returns the kind of a refused address, or "" if the address is allowed.
func kindOf(addr netip.Addr) string {
	addr = addr.Unmap().WithZone("")
	switch {
	case addr.IsLoopback():
		return "loopback"
	case addr.IsUnspecified(), thisNetwork.Contains(addr):
		return "unspecified"
	case addr.IsLinkLocalUnicast():
		return "link-local"
	case addr.IsMulticast():
		return "multicast"
	case addr == broadcast:
		return "broadcast"
	case slices.Contains(metadata, addr):
		return "metadata"
	}
	for network, at := range holdIPv4 {
		if network.Contains(addr) {
			inner := addr.As16()
			return kindOf(netip.AddrFrom4([4]byte(inner[at : at+4])))
		}
	}
	return ""
}

// ErrNotFound means that all indexes were read and none of them has the pack.
var ErrNotFound = errors.New("no index has it")

const (
	maxIndex = 8 << 20 // limit for an index, in bytes
	maxNear  = 5       // how many similar names to suggest for an unknown one
)

// Index maps names of packs to entries. An entry is parsed only when it is needed, so that a broken
// one does not affect the others.
type Index map[string]json.RawMessage

// Entry says where to download a pack.
type Entry struct {
	Name    string `json:"name"` // always the same as the key in the Index
	Author  string `json:"author,omitempty"`
	Version string `json:"version,omitempty"`
	Link    string `json:"link"`             // the URL of the archive
	SHA256  string `json:"sha256,omitempty"` // of the archive, in lower-case hex; may be empty
}

// ParseIndex parses an index: a JSON object of up to 8 MiB that maps names to entries. It does not
// check the entries.
func ParseIndex(data []byte) (Index, error) {
	if len(data) > maxIndex {
		return nil, fmt.Errorf("the index has %d bytes, but the limit is %d", len(data), maxIndex)
	}
	data = textfile.DecodeASCII(data) // only the authors can have other characters
	var index Index
	if err := cmp.Or(textfile.CheckJSON(data), json.Unmarshal(data, &index)); err != nil {
		return nil, fmt.Errorf("the index is not a JSON object of packs: %w", err)
	}
	if index == nil {
		return nil, errors.New("the index is not a JSON object of packs: it is null")
	}
	return index, nil
}

// Entry returns the entry for a pack. ok is false if there is none. It ignores unknown fields. If
// the entry is invalid, the error names it.
func (index Index) Entry(name string) (e Entry, ok bool, err error) {
	raw, ok := index[name]
	if !ok {
		return Entry{}, false, nil
	}
	err = json.Unmarshal(raw, &e)
	e.Name, e.SHA256 = name, strings.ToLower(e.SHA256)
	if err := cmp.Or(err, e.validate()); err != nil {
		return Entry{}, true, fmt.Errorf("entry %q of the index: %w", name, err)
	}
	return e, true, nil
}

func (e *Entry) validate() error {
	if link, err := url.Parse(e.Link); err != nil || link.Scheme == "" {
		return fmt.Errorf("link %.200q: use the full URL of an archive", e.Link)
	}
	if sum, err := hex.DecodeString(e.SHA256); err != nil || len(sum) != 0 && len(sum) != 32 {
		return fmt.Errorf("sha256 %.80q: use 64 hexadecimal digits, or leave it out", e.SHA256)
	}
	return nil
}

// Find returns the entry for a pack from the first index that has one. An index is an http or https
// URL, or a file. Files are allowed here, because the operator of the node chooses the indexes. If
// an index cannot be read, Find tries the others, and returns the problem only if none of them has
// the pack.
func (c *Client) Find(ctx context.Context, indexes []string, name string) (Entry, error) {
	if err := taskpacks.CheckName("pack", name); err != nil {
		return Entry{}, err
	}
	var failures []error
	var names []string
	for _, address := range indexes {
		index, err := c.readIndex(ctx, address)
		if err != nil {
			failures = append(failures, err)
			continue
		}
		if entry, ok, err := index.Entry(name); ok {
			return entry, err
		}
		names = slices.AppendSeq(names, maps.Keys(index))
	}
	hint := ""
	if near := nearest(name, names); len(near) > 0 {
		hint = "; did you mean " + strings.Join(near, " or ") + "?"
	}
	switch {
	case failures != nil:
		return Entry{}, fmt.Errorf("pack %s: some indexes could not be read%s: %w", name, hint, errors.Join(failures...))
	case len(indexes) == 0:
		return Entry{}, fmt.Errorf("pack %s: %w: this node has no indexes: start it with --index, or use the pack's URL",
			name, ErrNotFound)
	}
	return Entry{}, fmt.Errorf("pack %s: %w%s", name, ErrNotFound, hint)
}

func (c *Client) readIndex(ctx context.Context, address string) (Index, error) {
	u, err := url.Parse(address)
	if err != nil || u.Scheme == "" || filepath.IsAbs(address) { // C: is no scheme
		u = &url.URL{Scheme: "file", Path: filepath.ToSlash(address)}
	}
	var data bytes.Buffer
	switch u.Scheme {
	case "http", "https":
		_, err = c.get(ctx, u, &data, maxIndex)
	case "file":
		err = readFile(u, &data, maxIndex)
	default:
		err = fmt.Errorf("fetch %s: unknown scheme %q: use http, https or a path", shown(u), u.Scheme)
	}
	if err != nil {
		return nil, err
	}
	index, err := ParseIndex(data.Bytes())
	if err != nil {
		return nil, fmt.Errorf("%s: %w", shown(u), err)
	}
	return index, nil
}

// nearest returns the names that are similar to name, the most similar first.
func nearest(name string, names []string) []string {
	name = strings.ToLower(name)
	distances := make(map[string]int)
	for _, other := range names {
		lower := strings.ToLower(other)
		d := typo.Distance(name, lower)
		contained := min(len(name), len(lower)) > 3 && (strings.Contains(lower, name) || strings.Contains(name, lower))
		if contained || d <= 1+len(name)/4 {
			distances[other] = d
		}
	}
	near := slices.SortedFunc(maps.Keys(distances), func(a, b string) int {
		return cmp.Or(distances[a]-distances[b], strings.Compare(a, b))
	})
	return near[:min(len(near), maxNear)]
}
