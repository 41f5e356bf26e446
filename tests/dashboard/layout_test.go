package dashboard_test

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
)

var screenshots = flag.String("screenshots", "", "`directory` for screenshots")

const maxScreenshotHeight = 1100

// overflowing lists the elements that reach beyond the screen, or scroll sideways.
const overflowing = `[...document.querySelectorAll("html, body *:not(thead, thead *)")].filter((e) => e.checkVisibility() &&
	(e.getBoundingClientRect().right > %d + 0.5 || getComputedStyle(e).overflowX === "auto" && e.scrollWidth > e.clientWidth))
	.slice(0, 3).map((e) => e.outerHTML.slice(0, 150))`

type screen struct {
	name          string
	width, height int
}

var (
	phone   = screen{"phone", 390, 844}
	laptop  = screen{"laptop", 1100, 800} // the narrowest with columns
	desktop = screen{"desktop", 1280, 800}
)

func (b browser) devTools(method string, params object) {
	b.Helper()
	command[struct{}](b, "/goog/cdp/execute", object{"cmd": method, "params": params})
}

func (b browser) resize(s screen) {
	b.Helper()
	b.devTools("Emulation.setDeviceMetricsOverride", object{"width": s.width, "height": s.height, "deviceScaleFactor": 1, "mobile": s == phone})
}

// checkLayout checks on each screen that nothing scrolls sideways, and that the elements
// are visible. With -screenshots, it also saves the page.
func (b browser) checkLayout(name string, selectors ...string) {
	b.Helper()
	for _, s := range []screen{phone, laptop, desktop} {
		b.resize(s)
		if found := b.eval(fmt.Sprintf(overflowing, s.width)); found != "" {
			b.Errorf("%s on a %s: too wide: %s", name, s.name, found)
		}
		for _, selector := range selectors {
			if b.eval("document.querySelector(arguments[0])?.getBoundingClientRect().width > 5", selector) != "true" {
				b.Errorf("%s on a %s: %s is not visible", name, s.name, selector)
			}
		}
		if *screenshots != "" && s != laptop {
			b.screenshot(name+"-"+s.name, s)
		}
	}
}

func (b browser) screenshot(name string, s screen) {
	var height float64
	_, err := fmt.Sscan(b.eval("document.querySelector('dialog[open]') ? innerHeight : document.body.scrollHeight"), &height)
	b.Must(err)
	shot := command[struct{ Data []byte }](b, "/goog/cdp/execute", object{"cmd": "Page.captureScreenshot", "params": object{
		"captureBeyondViewport": true, "clip": object{"x": 0, "y": 0, "width": s.width, "height": min(height, maxScreenshotHeight), "scale": 1},
	}})
	b.Must(os.WriteFile(filepath.Join(*screenshots, name+".png"), shot.Data, 0o600))
}
