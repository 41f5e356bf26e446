package reload

import "sync/atomic"

// Source loads a value from files. It returns a function that reads them again on each call,
// and yields the value of the last valid version. parse takes the place of spec.Apply.
//
// The function is not nil even if the first load fails. It then yields the zero value until
// it has a valid version.
func Source[T any](spec Spec, parse func(contents [][]byte) (T, error)) (func() T, error) {
	var current atomic.Pointer[T]
	current.Store(new(T))
	spec.Apply = func(contents [][]byte) error {
		value, err := parse(contents)
		if err == nil {
			current.Store(&value)
		}
		return err
	}
	files, err := Load(spec)
	return func() T {
		if files != nil {
			_ = files.Reload() // the last valid version stays in use
		}
		return *current.Load()
	}, err
}
