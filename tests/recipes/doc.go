// Package recipes shows how to use dlm with other libraries. Each file stands alone and
// is meant to be copied; see docs/recipes.md.
package recipes
