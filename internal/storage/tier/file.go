package tier

import "github.com/evtlog/evtlog/archive"

// A FileCheck returns the reason why an archive file is unusable, or nil. archivefile.File embeds a
// FileCheck, so that [CheckFile] needs neither an exported method nor an import of the storage engine.
type FileCheck func() error

func (check FileCheck) checkFile() error { return check() }

// CheckFile returns an error if a is an archive file, with or without a bucket, that was deleted,
// replaced or closed, or in which a write has failed with an unknown outcome.
func CheckFile(a archive.Archive) error {
	switch a := a.(type) {
	case interface{ checkFile() error }:
		return a.checkFile()
	case interface{ Unwrap() archive.Archive }:
		return CheckFile(a.Unwrap())
	}
	return nil
}
