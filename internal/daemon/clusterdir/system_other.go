//go:build !unix

package clusterdir

import (
	"errors"
	"io/fs"
	"os"
)

// lock refuses a system on which file modes would not keep the keys private.
func lock(string) (unlock func(), err error) { return nil, errors.ErrUnsupported }

func copyOwner(*os.File, fs.FileInfo) error { return errors.ErrUnsupported }
