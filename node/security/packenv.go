package security

import "pytasks/fsm"

// ForPack returns all variables that are set for a pack or for all packs, as "KEY=value", sorted by name.
func (e *Env) ForPack(pack string) ([]string, error) {
	var env []string
	last := ""
	for _, v := range e.state.EnvVariables() {
		if v.Name == last || v.Pack != pack && v.Pack != fsm.AllPacks {
			continue
		}
		last = v.Name
		value, err := e.value(pack, v.Name)
		if err != nil && e.state.EnvVariable(pack, v.Name) == nil {
			continue // it has just been removed
		}
		if err != nil {
			return nil, err
		}
		env = append(env, v.Name+"="+value)
	}
	return env, nil
}
