//go:build tooltests

package main

import (
	"path/filepath"
	"time"

	"github.com/evtlog/evtlog/internal/testing/browser"
)

// gamePlayer adds two functions to the page of the game. think enters the first emojis of a code that
// fits all hints so far. guess sends a whole code, and pauses so that the bots can play.
const gamePlayer = `{
	const emojis = [...document.querySelectorAll("#emojis button")], pause = ms => new Promise(done => setTimeout(done, ms));
	const fits = code => JSON.parse(sessionStorage.board ?? '{"guesses":[]}').guesses.every(g =>
		[...g.code].every((emoji, i) => g.off[i] === (code.includes(emoji) ? Math.abs(code.indexOf(emoji) - i) : -1)));
	const random = () => emojis.map(b => [Math.random(), b.value]).sort((a, b) => a[0] - b[0]).slice(0, 6).map(pair => pair[1]);
	window.think = (n, careful) => {
		let code = random();
		while (careful && !fits(code)) code = random();
		for (const emoji of code.slice(0, n)) emojis.find(b => b.value === emoji).click();
	};
	window.guess = async careful => {
		for (let i = 0; i < 6; i++) document.querySelector("#undo").click();
		think(6, careful);
		document.querySelector("#guess").click();
		await pause(9000);
	};
}`

// takeGame plays a round against the bots, and takes a picture of the board and one of the replay.
func takeGame(b *browser.Browser, url, dir string) error {
	page, err := b.Open(url, browser.View{Width: 390, Height: 720})
	if err != nil {
		return err
	}
	defer page.Close()
	if _, err := page.Until(`document.querySelector("#clock").textContent`, time.Minute); err != nil {
		return err
	}
	for _, step := range []struct{ script, file string }{
		{gamePlayer + `await guess(); await guess(); await guess(); think(4, true)`, "game.png"},
		{`while (document.querySelector("#after").hidden) await guess(true)`, "game-replay.png"},
	} {
		if _, err := browser.Eval[bool](page, "(async () => {"+step.script+"; return true })()"); err != nil {
			return err
		}
		if err := save(page, filepath.Join(dir, step.file)); err != nil {
			return err
		}
	}
	return nil
}
