package record

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

// This file says whose packs and scripts an Actor with OwnOnly must leave alone.

// Others returns the users other than the actor, sorted and each once. It leaves out "": what has no owner belongs to
// everyone. Without OwnOnly, it returns nil. The actor may be nil.
func (a *Actor) Others(users []string) []string {
	if !a.GetOwnOnly() {
		return nil
	}
	others := slices.DeleteFunc(slices.Clone(users), func(u string) bool { return u == a.User || u == "" })
	slices.Sort(others)
	return slices.Compact(others)
}

// OtherInstallers returns the users to whom the installed releases of a pack belong, or nil if the actor may change
// them. They belong to everyone who has installed one of them, so a pack stays its author's after an administrator has
// installed a fix. The pack may be nil.
func (p *Pack) OtherInstallers(a *Actor) []string {
	var users []string
	for _, r := range p.GetReleases() {
		switch {
		case r.Script:
		case slices.Contains(r.Users, a.GetUser()):
			return nil
		default: // --packs installs without a user, and Level1 has recorded none
			users = append(users, cmp.Or(strings.Join(r.Users, ""), "the cluster"))
		}
	}
	return a.Others(users)
}

// OtherOwners is OtherInstallers for one release, which may be nil. A script belongs to all who have run it, and each of
// them may need it again.
func (p *Pack) OtherOwners(a *Actor, r *PackRelease) []string {
	if r.GetScript() {
		return a.Others(r.Users)
	}
	return p.OtherInstallers(a)
}

// RefuseInstall returns the outcome for an actor who may not install a release of the pack, and nil for one who may.
func (p *Pack) RefuseInstall(a *Actor) *Outcome {
	return Refuse(p.OtherInstallers(a), "The pack "+p.GetName()+" belongs to", "Install yours with another --name.")
}

// Refuse returns the outcome of a command that would change the work of some users, or nil if there are none. Their names
// follow claim, such as "The pack shop belongs to". advice is a sentence.
func Refuse(users []string, claim, advice string) *Outcome {
	if len(users) == 0 {
		return nil
	}
	return &Outcome{Code: Code_FORBIDDEN, Message: fmt.Sprintf(
		"%s %s. %s To change the work of other users, you need the `tasks:write` scope.", claim, ListUsers(users), advice)}
}

// ListUsers returns the first names of a list for a message.
//
//fsm:export
func ListUsers(users []string) string {
	const most = 5
	if len(users) > most {
		return fmt.Sprintf("%s and %d more", strings.Join(users[:most], ", "), len(users)-most)
	}
	return strings.Join(users, ", ")
}
