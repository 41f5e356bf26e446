package dashboard_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"strings"

	"github.com/go-dlm/dlm/tests/servers"
)

// WebDriver's key codes.
const (
	tab    = "\uE004"
	enter  = "\uE007"
	escape = "\uE00C"
)

// browser drives headless Chromium through ChromeDriver's HTTP protocol. A
// JavaScript alert fails the next command.
type browser struct {
	fixture
	session string // URL
}

// object is a WebDriver message.
type object map[string]any

func (f fixture) browser() browser {
	args := []string{
		"--headless", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking",
		"--disable-component-update", "--disable-sync", "--disable-dev-shm-usage", "--window-size=1280,860",
		"--no-proxy-server", "--host-resolver-rules=MAP " + proxyName + " 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
		"--remote-debugging-pipe", // Chromium then exits with its driver
	}
	if os.Geteuid() == 0 {
		args = append(args, "--no-sandbox")
	}
	options := object{"goog:chromeOptions": object{"binary": f.program("chromium"), "args": args}}
	port := fmt.Sprint(servers.PortRange(f, 1))
	f.start("chromedriver", "--port="+port).log.Await(f, "started successfully")
	b := browser{f, "http://127.0.0.1:" + port + "/session"}
	b.session += "/" + command[struct{ SessionID string }](b, "", object{"capabilities": object{"alwaysMatch": options}}).SessionID
	b.setZone("UTC")
	return b
}

// command sends a GET request if params is nil.
func command[T any](b browser, path string, params object) T {
	b.Helper()
	method, body := http.MethodGet, ""
	if params != nil {
		data, err := json.Marshal(params)
		b.Must(err)
		method, body = http.MethodPost, string(data)
	}
	status, text := b.request(method, b.session+path, body)
	if status != http.StatusOK {
		b.Fatalf("%s %s: %.500s", path, body, text)
	}
	var response struct{ Value T }
	b.Must(json.Unmarshal([]byte(text), &response))
	return response.Value
}

func (b browser) open(url string) { command[struct{}](b, "/url", object{"url": url}) }

func (b browser) eval(expression string, args ...string) string {
	b.Helper()
	return command[string](b, "/execute/sync", object{"script": "return String(" + expression + ")", "args": append(args, "")})
}

func (b browser) want(expression, want string) {
	b.Helper()
	if got := b.eval(expression); got != want {
		b.Errorf("%s is %q, want %q", expression, got, want)
	}
}

// await waits until a visible element has the text.
func (b browser) await(selector, text string) {
	b.Helper()
	b.Until(fmt.Sprintf("%s shows %q", selector, text), func() bool {
		const script = `[...document.querySelectorAll(arguments[0])].filter((e) => e.checkVisibility()).map((e) => e.innerText)`
		return strings.Contains(b.eval(script, selector), text)
	})
}

func (b browser) click(selector string) {
	b.Helper()
	for _, id := range command[map[string]string](b, "/element", object{"using": "css selector", "value": selector}) {
		command[struct{}](b, "/element/"+id+"/click", object{})
	}
}

// press types into the focused element.
func (b browser) press(keys string) {
	var actions []object
	for _, key := range keys {
		actions = append(actions, object{"type": "keyDown", "value": string(key)}, object{"type": "keyUp", "value": string(key)})
	}
	command[struct{}](b, "/actions", object{"actions": []object{{"type": "key", "id": "keyboard", "actions": actions}}})
}

// consoleErrors returns new script errors and CSP violations. The tests cause network errors on purpose.
func (b browser) consoleErrors() (messages []string) {
	for _, entry := range command[[]struct{ Level, Source, Message string }](b, "/se/log", object{"type": "browser"}) {
		if entry.Level == "SEVERE" && entry.Source != "network" {
			messages = append(messages, entry.Message)
		}
	}
	return messages
}

func (b browser) checkConsole() {
	if messages := b.consoleErrors(); len(messages) > 0 {
		b.Errorf("console: %q", messages)
	}
}
