package blob

// Age makes FindUnused treat a blob as if some checks had found it unused already. Any use of the blob
// undoes that.
func (s *Store) Age(d Digest, checks int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.unused[d] = max(s.unused[d], checks)
}

// UnusedFor returns how many checks in a row have found a blob unused, including those of Age.
func (s *Store) UnusedFor(d Digest) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.unused[d]
}
