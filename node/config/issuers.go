package config

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"slices"

	"go.yaml.in/yaml/v3"

	"pytasks/httpapi/auth"
	"pytasks/node/internal/yamlfile"
)

// Issuers is a list of OpenID Connect providers in YAML or JSON.
type Issuers string

const maxIssuers, maxGrants = 16, 256

var issuerName = regexp.MustCompile(`^[a-z0-9][a-z0-9-]{0,15}$`)

// Parse returns the issuers.
func (i Issuers) Parse() ([]auth.IssuerConfig, error) {
	list, err := yamlfile.Parse([]byte(i))
	if err != nil || list == nil {
		return nil, err
	}
	issuers, _, err := parseIssuers(list)
	return issuers, err
}

// parseIssuers also returns the line of an error.
func parseIssuers(list *yaml.Node) (issuers []auth.IssuerConfig, line int, err error) {
	if !isListOfMaps(list, maxIssuers) {
		return nil, list.Line,
			fmt.Errorf("write a list of at most %d issuers, each beginning with `- name: NAME`", maxIssuers)
	}
	for _, item := range list.Content {
		var i auth.IssuerConfig
		var grants yaml.Node
		fields := map[string]any{"name": &i.Name, "url": &i.URL, "audience": &i.Audience, "grants": &grants}
		if line, err := setFields("an issuer", item, fields); err != nil {
			return nil, line, err
		}
		isSame := func(other auth.IssuerConfig) bool { return other.Name == i.Name || other.URL == i.URL }
		switch {
		case !issuerName.MatchString(i.Name):
			err = errors.New("name needs 1 to 16 lower-case letters, digits and dashes, such as `name: corp`")
		case slices.ContainsFunc(issuers, isSame):
			err = errors.New("another issuer has the same name or url; each needs its own")
		case i.Audience == "":
			err = errors.New("audience is missing; it is the aud claim of the tokens for this cluster")
		case len(grants.Content) == 0 || !isListOfMaps(&grants, maxGrants):
			err = fmt.Errorf("grants must list 1 to %d entries, such as `- {claim: groups, value: lab, allow: p.*}`",
				maxGrants)
		}
		if err := cmp.Or(err, auth.CheckIssuerURL(i.URL)); err != nil {
			return nil, item.Line, fmt.Errorf("issuer %q: %w", i.Name, err)
		}
		for _, entry := range grants.Content {
			var g auth.Grant
			fields := map[string]any{"claim": &g.Claim, "value": &g.Value, "scopes": &g.Scopes, "allow": &g.Allowed}
			if line, err := setFields("a grant", entry, fields); err != nil {
				return nil, line, err
			}
			if err := checkGrant(g); err != nil {
				return nil, entry.Line, fmt.Errorf("issuer %q: %w", i.Name, err)
			}
			i.Grants = append(i.Grants, g)
		}
		issuers = append(issuers, i)
	}
	return issuers, 0, nil
}

func checkGrant(g auth.Grant) error {
	switch {
	case g.Claim == "" || g.Value == "" || len(g.Scopes)+len(g.Allowed) == 0:
		return errors.New("a grant needs a claim, a value, and scopes or allow")
	case slices.Contains(g.Scopes, auth.Admin) || slices.Contains(g.Scopes, auth.UsersWrite):
		return errors.New("a grant cannot give admin or users:write, whose passwords, keys and invitations would " +
			"outlast the token; list the other scopes, and add administrators with `pytasks user add`")
	}
	return cmp.Or(auth.CheckScopes(g.Scopes), auth.CheckAllowed(g.Allowed))
}
