package main

import (
	"math/rand/v2"
	"slices"
	"strings"
)

// A code is a row of codeLength different emojis. A round's secret and the players' guesses are
// codes.
const (
	emojis     = "🍎🍋🍇🍉🍒🥝🍍🥥🌶🌽🍄🥕"
	codeLength = 6
)

func randomCode() string {
	all := []rune(emojis)
	rand.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	return string(all[:codeLength])
}

func validCode(code string) bool {
	row := []rune(code)
	for i, emoji := range row {
		if !strings.ContainsRune(emojis, emoji) || slices.Contains(row[:i], emoji) {
			return false
		}
	}
	return len(row) == codeLength
}

// verdict is the result of a guess. It is shown only to the player who made the guess.
type verdict struct {
	// Off is the distance of each guessed emoji from its position in the secret, or -1 if the
	// secret does not contain the emoji.
	Off [codeLength]int `json:"off"`
	// Score awards 100 points for each emoji that is in the secret, minus 20 for each position that
	// the emoji is off.
	Score int `json:"score"`
}

func scoreGuess(secret, code string) (v verdict) {
	for i, emoji := range []rune(code) {
		place := slices.Index([]rune(secret), emoji)
		if place < 0 {
			v.Off[i] = -1
			continue
		}
		v.Off[i] = max(place-i, i-place)
		v.Score += 100 - 20*v.Off[i]
	}
	return v
}
