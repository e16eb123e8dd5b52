package storage

// CheckSize returns the error with which Upload would refuse a file of this size, or nil. It lets the API refuse
// a file before it is sent: see httpapi.FileSizeChecker.
func (f *Files) CheckSize(size int64) error {
	if size > f.max {
		return &fileTooLargeError{f.max}
	}
	return nil
}
