package project

import (
	"strings"

	"pytasks/taskpacks"
)

func (p *project) addDependencies() error {
	p.addGenerated(taskpacks.ApplicationRequirements, strings.Join(p.file.about().Dependencies, "\n"))
	return nil
}
