package rest

import (
	"io"
	"strings"

	"pytasks/fsm"
	"pytasks/httpapi/wire"
	"pytasks/taskpacks/rawjson"
)

// This file decides whether arguments and results have tags; see wire.ValuesHeader.

var valuesExact = []string{wire.ValuesExact}

// readValuesHeader sets SendsTags and Exact.
func (c *Call) readValuesHeader() {
	header := c.Request.Header[wire.ValuesHeader]
	c.SendsTags = len(header) == 1 && strings.EqualFold(header[0], wire.ValuesExact)
	c.allowTags(c.Server.Level == nil || c.Server.Level() >= fsm.Level3)
}

// allowTags sets Exact if the caller wants that, and the cluster has level 3. A value with tags proves that it
// has, even if this node is behind and got the value from the leader.
func (c *Call) allowTags(hasLevel3 bool) {
	if hasLevel3 && c.SendsTags && !c.Exact {
		c.Exact = true
		c.Writer.Header()[wire.ValuesHeader] = valuesExact
	}
}

// Values returns stored arguments, a result or an item as the caller wants them. tagged says how they are stored:
// tasks from before cluster level 3 have plain JSON.
func (c *Call) Values(stored []byte, tagged bool) []byte {
	c.allowTags(tagged)
	switch {
	case tagged == c.Exact:
		return stored
	case tagged:
		return rawjson.Plain(stored)
	}
	return rawjson.Escape(stored)
}

// ValuesReader is Values for a large text. changed is false if the text keeps its length for sure.
func (c *Call) ValuesReader(stored io.Reader, tagged bool) (r io.Reader, changed bool, err error) {
	c.allowTags(tagged)
	if tagged == c.Exact {
		return stored, false, nil
	}
	if !tagged {
		return rawjson.EscapeReader(stored), true, nil
	}
	if file, ok := stored.(io.ReadSeeker); ok { // most results have no tags, and clients like to know the length
		found, err := rawjson.ReaderHasTags(file)
		if err == nil {
			_, err = file.Seek(0, io.SeekStart)
		}
		if err != nil || !found {
			return stored, false, err
		}
	}
	return rawjson.PlainReader(stored), true, nil
}

// maxTagDepth is how many times deeper than its plain view a text with tags may be nested.
const maxTagDepth = 4

// tooDeep reports whether a request is nested more than depth levels deep, apart from its tags.
func (c *Call) tooDeep(text []byte, depth int) bool {
	nested := rawjson.Depth(text)
	return nested > depth && (!c.SendsTags || nested > maxTagDepth*depth || rawjson.Depth(rawjson.Plain(text)) > depth)
}
