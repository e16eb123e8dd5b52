package python

import "testing"

func TestLogging(t *testing.T) {
	t.Parallel()
	o := newOpener(t)
	const lines = "log = logging.getLogger('app'); log.debug('d'); log.info('i'); log.warning('w')"
	for name, tt := range map[string]struct{ top, body, main, want string }{
		"no configuration":     {"import logging", lines, "pass", "i\nw\n"},
		"imported in the task": {"", "import logging; " + lines, "pass", "i\nw\n"},
		"functions of logging": {"import logging", "logging.debug('d'); logging.info('i')", "pass", "INFO:root:i\n"},
		"only on the client": {
			"import logging", lines, "logging.basicConfig(level=logging.DEBUG, format='> %(message)s', filename='/x/y')", "> d\n> i\n> w\n",
		},
		"a level from a flag": {"import logging", lines, "logging.basicConfig(level=args.level)", "INFO:app:i\nWARNING:app:w\n"},
		"at the top": {
			"import logging; logging.basicConfig(level='DEBUG', format='%(message)s!')", lines,
			"logging.basicConfig(level='ERROR')", "d!\ni!\nw!\n",
		},
		"in the task":       {"import logging", "logging.basicConfig(level='INFO', format='%(message)s!'); " + lines, "pass", "i!\nw!\n"},
		"the default level": {"import logging; logging.basicConfig(format='%(message)s!')", lines, "pass", "w!\n"},
		"a higher level":    {"import logging; logging.getLogger().setLevel('WARNING')", lines, "pass", "w\n"},
		"its own handler":   {"import logging; logging.getLogger('app').addHandler(logging.StreamHandler())", lines, "pass", "i\nw\n"},
	} {
		t.Run(name, func(t *testing.T) {
			p := o.script(t, "sim.py", map[string]string{"sim.py": tt.top + "\nfrom pytasks import task\n@task\ndef f(): " +
				tt.body + "\nif __name__ == '__main__':\n    " + tt.main + "\n"})
			for range 2 {
				if c := run(t.Context(), t, p, "f", `{}`, nil); c.err != nil || c.log.String() != tt.want {
					t.Errorf("the log is %q (%v), want %q", c.log.String(), c.err, tt.want)
				}
			}
		})
	}
}
