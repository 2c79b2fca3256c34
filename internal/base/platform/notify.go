package platform

// Notify signals a channel that has a capacity of one. It does not block.
func Notify(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
