package routing

import (
	"math"
	"math/big"
	"math/bits"
	"strconv"
)

// Partition names contain FLOAT and DOUBLE values as the JVM formats them, so the output of JDK 17
// is part of the format. That output is not always the shortest string that round-trips:
//
//   - Integers below 2^63 are printed exactly, except that digits beyond the type's precision are
//     rounded off.
//   - Digits are generated from the left until the remainder is within half an ULP. This interval
//     is open when 64-bit arithmetic suffices ("1.9999999999999998E23"), and includes its upper end
//     otherwise. It is halved for powers of two.
//   - The JDK uses 32-bit and 64-bit arithmetic where possible, which overflows for a few numbers.
//   - Scientific notation has at least two digits ("4.9E-324" instead of "5E-324"). A leading zero
//     counts as a digit if the exponent estimate was one too high and rounding up would reach it
//     ("1.0E-323").
//
// Newer JDKs print the shortest form, so Fluss clients that run on them compute different names for
// a few partitions.

// appendJavaFloat appends Float.toString(v).
func appendJavaFloat(dst []byte, v float32) []byte {
	b := math.Float32bits(v)
	return appendJavaBinary(dst, b>>31 != 0, int(b>>23&0xff), uint64(b&(1<<23-1)), 23, 127)
}

// appendJavaDouble appends Double.toString(v).
func appendJavaDouble(dst []byte, v float64) []byte {
	b := math.Float64bits(v)
	return appendJavaBinary(dst, b>>63 != 0, int(b>>52&0x7ff), b&(1<<52-1), 52, 1023)
}

// appendJavaBinary appends a floating-point number, given the fields of its IEEE encoding.
// mantissaBits is the number of explicit mantissa bits.
func appendJavaBinary(dst []byte, negative bool, exponent int, mantissa uint64, mantissaBits, bias int) []byte {
	if exponent == 2*bias+1 && mantissa != 0 {
		return append(dst, "NaN"...)
	}
	if negative {
		dst = append(dst, '-')
	}
	if exponent == 2*bias+1 {
		return append(dst, "Infinity"...)
	}
	if exponent == 0 && mantissa == 0 {
		return append(dst, "0.0"...)
	}
	if exponent == 0 {
		exponent = 1 // subnormal: no hidden bit
	} else {
		mantissa |= 1 << mantissaBits
	}

	digits, point := javaDigits(mantissa, exponent-bias-mantissaBits)
	return appendJavaDigits(dst, digits, point)
}

// javaDigits returns the decimal digits of mantissa * 2^exp and the position of the decimal point.
// The value is 0.d1d2d3... * 10^point. The mantissa must be positive.
func javaDigits(mantissa uint64, exp int) (digits []byte, point int) {
	precision := bits.Len64(mantissa)
	top := exp + precision - 1 // value is in 2^top .. 2^(top+1)
	zeros := bits.TrailingZeros64(mantissa)
	if whole := exp+zeros >= 0; whole && top <= 62 {
		return javaWholeDigits(mantissa, exp, top-precision-1)
	}
	return javaFreeDigits(mantissa, exp)
}

// javaWholeDigits formats integers below 2^63. The JVM treats the lowest bits of a large integer as
// insignificant, and rounds off the decimal digits that fit entirely in them. The spare argument is
// the number of such bits, which is two less than the number of bits below the mantissa.
func javaWholeDigits(mantissa uint64, exp, spare int) (digits []byte, point int) {
	v := mantissa
	if exp >= 0 {
		v <<= exp
	} else {
		v >>= -exp
	}

	dropped := 0
	if spare > 1 {
		for pow10[dropped+1] <= 1<<spare {
			dropped++
		}
		rest := v % pow10[dropped]
		v /= pow10[dropped]
		if dropped > 0 && rest >= pow10[dropped]/2 {
			v++
		}
	}

	digits = strconv.AppendUint(nil, v, 10)
	point = len(digits) + dropped
	for len(digits) > 1 && digits[len(digits)-1] == '0' {
		digits = digits[:len(digits)-1]
	}
	return digits, point
}

// fraction represents a number as rest/scale * 10^point. The half field is the rounding margin: any
// decimal within that distance of the number identifies the number uniquely. The fields must have
// the same magnitudes as the JVM's variables, in order to reproduce the JVM's integer overflows.
type fraction struct {
	rest, scale, half *big.Int
	point             int
	width             int // width of the JVM's arithmetic in bits (32 or 64), or 0 if unbounded
}

// newFraction converts mantissa * 2^exp to a fraction. The point field of the result is an estimate
// that may be too high by one.
func newFraction(mantissa uint64, exp int) fraction {
	precision := bits.Len64(mantissa)
	zeros := bits.TrailingZeros64(mantissa)
	odd := mantissa >> zeros
	oddBits := precision - zeros
	top := exp + precision - 1
	point := estimateExponent(mantissa, top)

	// rest = odd * 5^fives * 2^rest2, scale = 5^scale5 * 2^scale2, half = 5^fives * 2^half2
	tiny := max(0, oddBits-top-1)
	fives := max(0, -point)
	scale5 := max(0, point)
	rest2 := fives + tiny + top
	scale2 := scale5 + tiny
	half2 := rest2 - precision
	rest2 -= oddBits - 1
	shared := min(rest2, scale2)
	rest2 -= shared
	scale2 -= shared
	half2 -= shared
	if oddBits == 1 {
		half2-- // the gap below a power of two is half as large
	}
	if half2 < 0 {
		rest2 -= half2
		scale2 -= half2
		half2 = 0
	}

	f := fraction{
		rest:  scaleByPowers(odd, fives, rest2),
		scale: scaleByPowers(1, scale5, scale2),
		half:  scaleByPowers(1, fives, half2),
		point: point,
	}

	switch n := max(oddBits+rest2+fiveBits(fives), scale2+1+fiveBits(scale5+1)); {
	case n < 32:
		f.width = 32
	case n < 64:
		f.width = 64
	}
	return f
}

// scaleByPowers returns n * 5^fives * 2^twos.
func scaleByPowers(n uint64, fives, twos int) *big.Int {
	v := new(big.Int).Exp(big.NewInt(5), big.NewInt(int64(fives)), nil)
	v.Mul(v, new(big.Int).SetUint64(n))
	return v.Lsh(v, uint(twos))
}

// fiveBits returns the bit length of 5^n. For n > 26, the JVM approximates it as 3n.
func fiveBits(n int) int {
	switch {
	case n == 0:
		return 0
	case n > 26:
		return 3 * n
	default:
		return scaleByPowers(1, n, 0).BitLen()
	}
}

// estimateExponent estimates a number's decimal exponent from its mantissa and its binary exponent.
// It approximates the logarithm by its tangent at 1.5, so the estimate is never too low and at most
// one too high. The explicit conversions keep the compiler from fusing the operations, which would
// round differently on some processors.
func estimateExponent(mantissa uint64, top int) int {
	significand := math.Ldexp(float64(mantissa), 1-bits.Len64(mantissa)) // 1 <= significand < 2
	slope := float64((significand - 1.5) * 0.289529654)
	whole := float64(float64(top) * 0.301029995663981)
	return int(math.Floor(float64(slope+0.176091259) + whole))
}

// next returns the next digit and two flags. The low flag is true if rounding down at this digit
// identifies the number uniquely. The high flag is true if rounding up does.
func (f *fraction) next() (digit byte, low, high bool) {
	ten := big.NewInt(10)
	var q, sum, tens big.Int
	q.QuoRem(f.rest, f.scale, f.rest)
	f.rest.Mul(f.rest, ten)
	f.half.Mul(f.half, ten)
	f.wrap(f.half)
	sum.Add(f.rest, f.half)
	f.wrap(&sum)
	tens.Mul(f.scale, ten)
	digit = '0' + byte(q.Uint64())
	if f.half.Sign() <= 0 { // overflow
		return digit, true, true
	}

	// The interval includes its upper end only if the JVM uses arbitrary-precision arithmetic.
	c := sum.Cmp(&tens)
	atIncludedEnd := c == 0 && f.width == 0
	low = f.rest.Cmp(f.half) < 0
	high = c > 0 || atIncludedEnd
	return digit, low, high
}

// wrap simulates integer overflow by truncating v to a signed integer of f.width bits.
func (f *fraction) wrap(v *big.Int) {
	if f.width == 0 || v.BitLen() < f.width {
		return
	}
	low := new(big.Int).And(v, new(big.Int).SetUint64(math.MaxUint64)).Uint64()
	if f.width == 32 {
		v.SetInt64(int64(int32(uint32(low))))
		return
	}
	v.SetInt64(int64(low))
}

// javaFreeDigits generates digits until they distinguish the number from its neighbors.
func javaFreeDigits(mantissa uint64, exp int) (digits []byte, point int) {
	f := newFraction(mantissa, exp)
	digit, low, high := f.next()
	if digit == '0' && !high {
		f.point-- // the estimate was too high
	} else {
		digits = append(digits, digit)
	}
	if f.point < -3 || f.point >= 8 {
		low, high = false, false // scientific notation needs at least one more digit
	}

	for !low && !high {
		digit, low, high = f.next()
		digits = append(digits, digit)
	}

	if high && (!low || f.roundsUp(digits)) {
		return increment(digits, f.point+1)
	}
	return digits, f.point + 1
}

// roundsUp reports whether rounding the last digit up is more accurate than leaving it unchanged.
// Ties round to even.
func (f *fraction) roundsUp(digits []byte) bool {
	var half big.Int
	half.Mul(f.scale, big.NewInt(5)) // f.rest holds ten times the remainder
	switch f.rest.Cmp(&half) {
	case 1:
		return true
	case 0:
		return digits[len(digits)-1]&1 != 0
	default:
		return false
	}
}

// increment adds one unit in the last place.
func increment(digits []byte, point int) ([]byte, int) {
	for i := len(digits) - 1; i >= 0; i-- {
		if digits[i] != '9' {
			digits[i]++
			return digits, point
		}
		digits[i] = '0'
	}
	digits[0] = '1'
	return digits, point + 1
}

// appendJavaDigits formats digits in plain notation for values in [0.001, 10^7), and in scientific
// notation otherwise. There is always at least one digit on each side of the decimal point.
func appendJavaDigits(dst, digits []byte, point int) []byte {
	switch {
	case point > 0 && point < 8:
		whole := min(len(digits), point)
		dst = append(dst, digits[:whole]...)
		for i := whole; i < point; i++ {
			dst = append(dst, '0')
		}
		dst = append(dst, '.')
		return appendFraction(dst, digits[whole:])
	case point <= 0 && point > -3:
		dst = append(dst, '0', '.')
		for i := point; i < 0; i++ {
			dst = append(dst, '0')
		}
		return append(dst, digits...)
	default:
		dst = append(dst, digits[0], '.')
		dst = appendFraction(dst, digits[1:])
		dst = append(dst, 'E')
		return strconv.AppendInt(dst, int64(point-1), 10)
	}
}

func appendFraction(dst, digits []byte) []byte {
	if len(digits) == 0 {
		return append(dst, '0')
	}
	return append(dst, digits...)
}
