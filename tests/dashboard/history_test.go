package dashboard_test

import (
	"fmt"
	"net/url"
	"strings"
	"time"

	"github.com/go-dlm/dlm/history"
)

// awaitRow waits until a row of the table has all the texts.
func (b browser) awaitRow(table string, texts ...string) {
	b.Helper()
	b.Until(fmt.Sprintf("a row of %s has %q", table, texts), func() bool {
		const script = `[...document.querySelectorAll(arguments[0] + " tr")].some((row) => [...arguments].slice(1).every((text) => row.innerText.includes(text)))`
		return b.eval(script, append([]string{table}, texts...)...) == "true"
	})
}

func (b browser) awaitRows(table string, n int) {
	b.Helper()
	b.Until(fmt.Sprintf("%s has %d rows", table, n), func() bool {
		return b.eval(`document.querySelectorAll(arguments[0] + " tbody tr:not(.gap)").length`, table) == fmt.Sprint(n)
	})
}

// enterTime sets a datetime-local input, whose keys depend on the browser's locale.
func (b browser) enterTime(id string, t time.Time) {
	b.Helper()
	b.eval(`((e) => { e.value = arguments[1]; e.dispatchEvent(new Event("input", { bubbles: true })) })(document.getElementById(arguments[0]))`,
		id, t.Format("2006-01-02T15:04:05"))
}

func (b browser) setZone(name string) {
	b.devTools("Emulation.setTimezoneOverride", object{"timezoneId": name})
}

// kolkata has no daylight saving time, and an offset that is not whole hours.
var kolkata = time.FixedZone("UTC+5:30", 5*3600+30*60)

func keyTimeline(b browser) {
	site := newSampleSite()
	halfPast := site.now.Sub(site.ago(600).Truncate(time.Minute).Add(30 * time.Second)).Minutes()
	site.addHold("report/brief", "cron-2:77", halfPast, halfPast-0.1, history.Hold{Outcome: history.Released})
	s := b.serveSample(site)
	b.open(s.url)
	b.await("#loss-count", "3")
	b.awaitRow("#losses-table", "backup/postgres", "db-1:2290", "lost", "session ended")
	b.checkLayout("locks")
	b.press("/CUSTOMER-1042")
	b.awaitRows("#locks-table", 1)
	b.awaitRows("#matches-table", 5)
	b.click("#locks-table a")
	b.awaitRow("#timeline-table", "billing-1:3870", fmt.Sprint("token ", s.ago(31.4).UnixMicro()), "4.2s", "14m 1", "forced", "by ops (dashboard)")
	b.awaitRow("#timeline-table", "billing-2:3981", "presumed expired", "≈ 12m")
	b.awaitRow("#timeline-table", "billing-1:3544", "released", "exit 1")
	b.awaitRow("#timeline-table", "billing-3:466", "exit 0")
	b.await("#timeline-table tr:nth-child(4)", "Nothing was recorded")
	b.await("#queue-table", "billing-3:518")
	b.want("['.hold', '.gap'].map((c) => document.querySelectorAll('#timeline-chart svg ' + c).length)", "5,1")
	b.checkLayout("key")

	b.setZone("Asia/Kolkata")
	defer b.setZone("UTC")
	for minutes, answer := range map[float64]string{
		20: "the key was held by billing-1:3870", 35: "no hold is recorded", 60: "the holder is unknown. Gap from", 3000: "the holder is unknown. Gap before",
	} {
		at := s.ago(minutes).Truncate(time.Minute).Add(30 * time.Second).In(kolkata)
		b.enterTime("at", at)
		b.click("#jump button")
		b.await("#answer", at.Format("At 2006-01-02 15:04:05 MST ")+answer)
		b.want("new URLSearchParams(location.hash).get('at')", at.UTC().Format(time.RFC3339))
		if minutes == 60 {
			b.checkLayout("jump")
		}
	}

	// A time without seconds is the whole minute, and so finds a hold that began in it.
	minute := s.ago(600).Truncate(time.Minute).In(kolkata)
	b.open(s.url + "#key?key=report/brief")
	b.awaitRows("#timeline-table", 1)
	b.enterTime("at", minute)
	b.click("#jump button")
	b.await("#answer", minute.Format("In the minute from 2006-01-02 15:04:05 MST ")+"the key was held by cron-2:77")
	b.awaitRow("#timeline-table", "cron-2:77", "released")

	// Nobody holds this key, and it has two pages.
	b.open(s.url + "#key?key=mail/digest")
	b.await("#view", "Nobody holds this key")
	b.awaitRows("#timeline-table", 50)
	b.click("[data-id=Older]")
	b.awaitRows("#timeline-table", 20)
	b.await("#timeline-table tr:last-child", "The journal did not exist yet")

	b.open(s.url + "#key?key=video/transcode")
	b.awaitRow("#timeline-table", "media-1:311", "semaphore")
	b.awaitRow("#queue-table", "media-4:96", "semaphore")
	b.want("document.body.innerText.includes('exclusive')", "false")
}

func historyPage(b browser) {
	s := b.serveSample(newSampleSite())
	b.open(s.url + "#history")
	b.awaitRows("#history-table", 50)
	b.awaitRows("#losses-table", 3)
	b.await("#wait-chart", "83 holds")
	b.await("#hold-chart", "75 holds")
	b.await("#view", "counted instead of listed are missing")
	b.want("document.querySelector('#hold-chart [role=img]').ariaLabel.includes('10m to 1h: 2 holds')", "true")
	b.checkLayout("history")
	b.click("#theme")
	b.want("getComputedStyle(document.querySelector('#wait-chart rect')).fill", "rgb(140, 171, 255)")
	b.checkLayout("history-dark")

	b.press("/Billing-")
	b.awaitRows("#history-table", 5)
	b.await("#wait-chart", "5 holds")
	b.click("#lost")
	b.awaitRows("#history-table", 2)
	b.enterTime("since", s.ago(40).UTC())
	b.awaitRows("#history-table", 1)
	b.want("decodeURIComponent(location.hash)", "#history?search=Billing-&since="+s.ago(40).UTC().Format(time.RFC3339)+"&lost=1")
	command[struct{}](b, "/refresh", object{})
	b.awaitRows("#history-table", 1)
	b.want("['search', 'since'].map((id) => document.getElementById(id).value !== '') + ',' + document.getElementById('lost').checked", "true,true,true")

	b.open(s.url + "#history?search=catalog")
	b.awaitRow("#history-table", "end not recorded", "or later", "≥ 1m")
	b.awaitRow("#history-table", "catalog/export", "planned expiry")
	b.awaitRow("#history-table", "catalog/import", "not recorded", "forced")
	b.open(s.url + "#history?since=yesterday")
	b.await("#view", `"yesterday" is not a time`)

	// Waiters are found, and URLs with a prefix still work.
	b.open(s.url + "#locks?search=MEDIA-4")
	b.await("#locks-table tbody tr:only-child", "waiter media-4:96")
	b.open(s.url + "#locks?prefix=d&sort=key&page=1")
	b.await("#locks-table tbody tr:only-child", "deploy/production")
}

func oneSourceFails(b browser) {
	s := b.serveSample(newSampleSite())
	s.journalDown.Store(true)
	b.open(s.url)
	b.await("#view", "Cannot read the history: disk I/O error")
	b.await("#locks-table", invoiceKey)
	b.click("#locks-table a")
	b.await("#timeline", "disk I/O error")
	b.await("#samples-table", "billing-2:4107")
	b.await("#state", "Live")
	b.checkLayout("journal-down")

	s = b.serveSample(newSampleSite())
	s.storeDown.Store(true)
	b.open(s.url + "#key?key=" + invoiceKey)
	b.await("#state", "Store unreachable")
	b.awaitRows("#timeline-table", 5)
}

func longAndHostileText(b browser) {
	s := newSampleSite()
	key, label := markupKey+strings.Repeat("W", 480), markupLabel+strings.Repeat("W", 200)
	s.addKey(key, 1, 1, label, label, label, label)
	s.addHold(key, label, 3, 2, history.Hold{Outcome: history.Forced, ForcedBy: label, Reason: label + "\u202e", Client: label, ExitStatus: new(137)})
	b.serveSample(s)
	at := s.ago(2.5).UTC().Format(time.RFC3339)
	for _, page := range []struct {
		name, fragment string
		visible        []string
	}{
		{"locks", "locks?prefix=" + url.QueryEscape(key), []string{"#locks-table [data-label=Holder] .name", "#locks-table [data-label=Queue] .badge", "#losses-table"}},
		{"search", "locks?search=" + url.QueryEscape(key), []string{"#locks-table", "#matches-table"}},
		{"key", "key?at=" + at + "&key=" + url.QueryEscape(key), []string{"#holders-table .name", "#queue-table .name", "#answer", "#timeline-table"}},
		{"history", "history?search=alert", []string{"#losses-table", "#history-table", "#wait-chart"}},
	} {
		b.open(s.url + "#" + page.fragment)
		for _, selector := range page.visible {
			b.Until(selector+" exists", func() bool { return b.eval("document.querySelector(arguments[0]) !== null", selector) == "true" })
		}
		b.await("#view", "by "+label)
		b.await("#view", `\u{202e}`)
		b.want("document.querySelectorAll('main img, main script').length", "0")
		b.checkLayout("long-"+page.name, page.visible...)
	}
}
