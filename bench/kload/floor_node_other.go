//go:build !linux

package main

func floorNode() {
	fail("the floor needs Linux")
}
