package remembered

import (
	"cmp"
	"crypto/rand"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"pytasks/node/internal/local"
)

const (
	// Variable names the cluster to use instead of the current one.
	Variable = "PYTASKS_CONTEXT"
	// None is the name that chooses no cluster.
	None = "none"

	maxFile  = 1 << 20 // bytes
	maxNodes = 1000
)

// Cluster is what a client needs to use a cluster.
type Cluster struct {
	Name       string          `json:"name"`
	Authority  string          `json:"authority"` // its certificate, as PEM
	User       string          `json:"user"`
	Key        string          `json:"key"` // an API key of User
	Nodes      []Node          `json:"nodes"`
	SSHOptions []string        `json:"ssh_options,omitempty"` // arguments of ssh, before the destination
	Up         json.RawMessage `json:"up,omitempty"`          // for `pytasks up` and `pytasks down`
}

// Node is the way to one node.
type Node struct {
	URL string `json:"url"`           // https://HOST:PORT
	SSH string `json:"ssh,omitempty"` // the destination of the node's machine; empty: only directly
}

var (
	validName = regexp.MustCompile(`^[A-Za-z0-9][\w.-]{0,63}$`)
	validURL  = regexp.MustCompile(`^https://(\w[\w.-]{0,252}|\[[0-9A-Fa-f:.]{2,45}\]):\d{1,5}$`)
	// ssh puts the user and the host into the shell commands of its configuration, such as ProxyCommand.
	validSSH = regexp.MustCompile(`^(ssh://)?(\w[\w.@+-]{0,127}@)?[\w\[:][\w.:+\]-]{0,260}$`)
)

// CheckName returns an error if a cluster cannot have this name.
func CheckName(name string) error {
	if !validName.MatchString(name) || name == None {
		return fmt.Errorf("%.80q cannot be the name of a cluster; use up to 64 letters, digits, or any of . _ -, "+
			"other than %q", name, None)
	}
	return nil
}

// CheckSSH returns an error unless ssh takes the text as a destination, and as nothing else.
func CheckSSH(destination string) error {
	if !validSSH.MatchString(destination) {
		return fmt.Errorf("%.80q is not an SSH destination; write it like ann@host or ssh://ann@host:2222", destination)
	}
	return nil
}

// Check returns an error if a client cannot use the cluster.
func (c *Cluster) Check() error {
	switch {
	case !x509.NewCertPool().AppendCertsFromPEM([]byte(c.Authority)):
		return errors.New("the authority is not a certificate")
	case len(c.Nodes) == 0 || len(c.Nodes) > maxNodes:
		return fmt.Errorf("a cluster needs 1 to %d nodes", maxNodes)
	}
	for _, n := range c.Nodes {
		if !validURL.MatchString(n.URL) {
			return fmt.Errorf("%.80q is not an address like https://HOST:PORT", n.URL)
		}
		if err := CheckSSH(n.SSH); err != nil && n.SSH != "" {
			return err
		}
	}
	return CheckName(c.Name)
}

// URLs returns the addresses of the nodes.
func (c *Cluster) URLs() (urls []string) {
	for _, n := range c.Nodes {
		urls = append(urls, n.URL)
	}
	return urls
}

// Store is the folder with the clusters of a user. The empty Store has none, and cannot save any.
type Store string

// StoreOf returns the Store that the environment names.
func StoreOf(getenv func(string) string) Store {
	if dir := getenv("XDG_CONFIG_HOME"); filepath.IsAbs(dir) {
		return Store(filepath.Join(dir, "pytasks"))
	}
	if dir := settingsDir(getenv); dir != "" {
		return Store(filepath.Join(dir, "pytasks"))
	}
	return ""
}

// Path returns the file of a cluster.
func (s Store) Path(name string) string { return filepath.Join(string(s), "clusters", name+".json") }

// ErrUnknown means that no cluster with a name is remembered.
var ErrUnknown = errors.New("`pytasks cluster ls` lists the remembered clusters")

// Load reads a cluster. The error may wrap ErrUnknown.
func (s Store) Load(name string) (*Cluster, error) {
	if err := CheckName(name); err != nil {
		return nil, err
	}
	c := new(Cluster)
	text, err := s.read(s.Path(name))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("there is no cluster %q; %w", name, ErrUnknown)
	}
	if err == nil {
		err = json.Unmarshal(text, c)
	}
	c.Name = name
	if err = cmp.Or(err, c.Check()); err != nil {
		return nil, fmt.Errorf("cannot use %s: %w; repair it, or run `pytasks cluster forget %s`", s.Path(name), err, name)
	}
	return c, nil
}

// Names returns the names of all clusters, in order.
func (s Store) Names() (names []string) {
	if s == "" {
		return nil
	}
	entries, _ := os.ReadDir(filepath.Join(string(s), "clusters")) // usually there is no such folder
	for _, entry := range entries {
		if name, ok := strings.CutSuffix(entry.Name(), ".json"); ok && CheckName(name) == nil {
			names = append(names, name)
		}
	}
	return names
}

// CurrentName returns the name that was last passed to Use, or None.
func (s Store) CurrentName() string {
	text, _ := s.read(filepath.Join(string(s), "current")) // a service may not be allowed to read its home
	return cmp.Or(strings.TrimSpace(string(text)), None)
}

// Save writes a cluster. It does not make it the current one.
func (s Store) Save(c *Cluster) error {
	text, err := json.MarshalIndent(c, "", "  ")
	if err = cmp.Or(err, c.Check()); err != nil {
		return fmt.Errorf("remember the cluster: %w", err)
	}
	return s.write(s.Path(c.Name), text)
}

// Use makes a cluster, or None, the current one.
func (s Store) Use(name string) error {
	if name != None {
		if _, err := s.Load(name); err != nil {
			return err
		}
	}
	return s.write(filepath.Join(string(s), "current"), []byte(name))
}

// Forget deletes a cluster. If it was the current one, none is afterwards. The error may wrap ErrUnknown.
func (s Store) Forget(name string) error {
	if _, err := s.Load(name); errors.Is(err, ErrUnknown) || CheckName(name) != nil {
		return err
	}
	if s.CurrentName() == name {
		if err := s.Use(None); err != nil {
			return err
		}
	}
	return whenFree(func() error { return os.Remove(s.Path(name)) })
}

func (s Store) read(path string) ([]byte, error) {
	if s == "" {
		return nil, fs.ErrNotExist
	}
	var file *os.File
	err := whenFree(func() (err error) { file, err = os.Open(path); return err })
	if err != nil {
		return nil, err
	}
	defer file.Close()
	return io.ReadAll(io.LimitReader(file, maxFile))
}

// write replaces a file in one step, with a file that only its owner can read.
func (s Store) write(path string, text []byte) error {
	if s == "" {
		return errors.New("there is no place to remember a cluster; set " + settingsVariable + " or XDG_CONFIG_HOME")
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	file, err := local.CreatePrivate(filepath.Join(filepath.Dir(path), ".new-"+rand.Text()))
	if err != nil {
		return err
	}
	defer os.Remove(file.Name())
	_, err = file.Write(append(text, '\n'))
	if err := errors.Join(err, file.Sync(), file.Close()); err != nil {
		return err
	}
	return whenFree(func() error { return os.Rename(file.Name(), path) })
}

// Choose returns the cluster for a client without an address, or nil. Variable replaces the current
// cluster. So does a running `pytasks dev`, whose URL is then returned instead. tokenDir is where that node is announced.
func Choose(getenv func(string) string, tokenDir string) (c *Cluster, devURL string, err error) {
	s, name := StoreOf(getenv), strings.TrimSpace(getenv(Variable))
	if name == "" {
		if name = s.CurrentName(); name != None {
			devURL = runningDev(tokenDir)
		}
	}
	if name == None || devURL != "" {
		return nil, devURL, nil
	}
	c, err = s.Load(name)
	return c, "", err
}
