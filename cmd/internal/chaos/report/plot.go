package report

import (
	"bytes"
	"fmt"
	"image/color"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"gonum.org/v1/plot"
	"gonum.org/v1/plot/font"
	"gonum.org/v1/plot/plotter"
	"gonum.org/v1/plot/vg"
	"gonum.org/v1/plot/vg/draw"
	"gonum.org/v1/plot/vg/vgsvg"

	"github.com/stavedb/stave/cmd/internal/chaos/history"
)

// The colors of the outcomes can be told apart with the common forms of color blindness.
var (
	outcomeColors = []color.Color{
		history.Acked:   color.NRGBA{0x00, 0x72, 0xb2, 0xff},
		history.Unknown: color.NRGBA{0xe6, 0x9f, 0x00, 0xff},
		history.Failed:  color.NRGBA{0xcc, 0x22, 0x44, 0xff},
	}
	outcomes    = []history.Outcome{history.Acked, history.Unknown, history.Failed}
	faultColor  = color.Gray{0xe4}
	leaderColor = color.NRGBA{0x00, 0x9e, 0x73, 0xff}
)

const (
	width = vg.Length(800)
	// The panels share their left and right edges, so that their time axes line up.
	leftMargin  = vg.Length(64)
	rightMargin = vg.Length(84)
	// minLatency is the bottom of the latency axis, in milliseconds. Faster calls, which are normal in
	// virtual time, are drawn there.
	minLatency = 0.1
	// The latency panel has one point for each cell of a grid that contains a call, which limits the
	// size of the image for any number of calls.
	gridColumns       = 360
	gridRowsPerDecade = 14
)

// drawTimeline draws the latency, the throughput and the leaders of a run above each other, as SVG.
func drawTimeline(h *history.History, r *history.Report) ([]byte, error) {
	end := max(h.End(), time.Second).Seconds()
	panels := []struct {
		height vg.Length
		label  string
		fill   func(*plot.Plot, *history.History, float64) error
	}{
		{height: 260, label: "latency", fill: plotLatency},
		{height: 110, label: "calls/s", fill: plotThroughput},
		{height: 120, label: "leader", fill: plotLeaders},
	}

	top := vg.Length(4)
	for _, panel := range panels {
		top += panel.height
	}

	svg := vgsvg.New(width, top)
	for i, panel := range panels {
		p := newPlot(panel.label)
		p.Add(shading{faults: r.Faults, labeled: i == 0})
		if err := panel.fill(p, h, end); err != nil {
			return nil, fmt.Errorf("plot %s: %w", panel.label, err)
		}

		p.Add(violations(r.Anomalies))
		if i == 0 && len(r.Faults) > 0 {
			p.Legend.Add("fault", shading{})
		}
		if i == 0 && len(r.Anomalies) > 0 {
			p.Legend.Add("violation", &plotter.Line{LineStyle: violationStyle})
		}

		p.X.Min = 0
		p.X.Max = end
		if i == len(panels)-1 {
			p.X.Label.Text = "seconds since the start of the cluster"
		}

		c := draw.New(svg)
		c.Min.Y = top - panel.height
		c.Max.Y = top - 6
		top -= panel.height

		data := p.DataCanvas(c)
		p.Draw(draw.Crop(c, leftMargin-data.Min.X, width-rightMargin-data.Max.X, 0, 0))
	}

	var out bytes.Buffer
	if _, err := svg.WriteTo(&out); err != nil {
		return nil, err
	}

	// Arial has the same metrics. The margins between the panels must not be transparent.
	text := strings.ReplaceAll(out.String(), "Liberation Sans", "Liberation Sans,Arial,sans-serif")
	return []byte(strings.Replace(text, "<svg ", `<svg style="background:white" `, 1)), nil
}

var sans = font.Font{Typeface: "Liberation", Variant: "Sans", Size: 10}

func newPlot(label string) *plot.Plot {
	p := plot.New()
	p.Y.Label.Text = label
	p.Y.Label.Padding = 4
	for _, axis := range []*plot.Axis{&p.X, &p.Y} {
		axis.Label.TextStyle.Font = sans
		axis.Tick.Label.Font = sans
		axis.Padding = 0
	}
	p.X.Tick.Marker = roundTicks(12)

	p.Legend.TextStyle.Font = sans
	p.Legend.Top = true
	p.Legend.Left = true
	p.Legend.Padding = 3
	p.Legend.XOffs = width - leftMargin - rightMargin + 8
	p.Legend.ThumbnailWidth = 14
	return p
}

// roundTicks returns up to the given number of ticks at round numbers, in addition to 0.
func roundTicks(most float64) plot.TickerFunc {
	return func(_, end float64) (ticks []plot.Tick) {
		step := 1.0
		for i := 0; end/step > most; i++ {
			step *= []float64{2, 2.5, 2}[i%3]
		}
		for at := 0.0; at <= end; at += step {
			ticks = append(ticks, plot.Tick{Value: at, Label: fmt.Sprint(at)})
		}
		return ticks
	}
}

// gridCell contains the calls that share a point in the latency panel.
type gridCell struct {
	outcome     history.Outcome
	column, row int
}

func plotLatency(p *plot.Plot, h *history.History, end float64) error {
	points := make([]plotter.XYs, len(outcomes))
	drawn := map[gridCell]bool{}
	slowest := 1000.0
	for i := range h.Ops {
		op := &h.Ops[i]
		x := op.Call.Seconds()
		y := max(minLatency, (op.Return-op.Call).Seconds()*1000)
		cell := gridCell{
			outcome: op.Outcome,
			column:  int(x / end * gridColumns),
			row:     int(math.Log10(y/minLatency) * gridRowsPerDecade),
		}
		if !drawn[cell] {
			drawn[cell] = true
			slowest = max(slowest, y)
			points[op.Outcome] = append(points[op.Outcome], plotter.XY{X: x, Y: y})
		}
	}

	for _, o := range outcomes {
		s, err := plotter.NewScatter(points[o])
		if err != nil {
			return err
		}
		s.GlyphStyle = draw.GlyphStyle{Color: outcomeColors[o], Radius: 1.2, Shape: draw.BoxGlyph{}}
		if o != history.Acked {
			s.Radius = 2
		}
		p.Add(s)
		p.Legend.Add(o.String(), &plotter.Scatter{GlyphStyle: draw.GlyphStyle{Color: s.Color, Radius: 4, Shape: s.Shape}})
	}

	p.Y.Scale = plot.LogScale{}
	p.Y.Min = 0.8 * minLatency
	p.Y.Max = 12 * slowest // leaves room for the labels of the faults
	p.Y.Tick.Marker = plot.TickerFunc(func(low, high float64) []plot.Tick {
		ticks := plot.LogTicks{}.Ticks(low, high)
		for i, t := range ticks {
			if t.Label != "" {
				ticks[i].Label = time.Duration(math.Round(t.Value * 1e6)).String()
			}
		}
		return ticks
	})
	return nil
}

func plotThroughput(p *plot.Plot, h *history.History, end float64) error {
	step := max(0.25, end/gridColumns)
	for _, o := range slices.Backward(outcomes) {
		rates := make(plotter.XYs, int(end/step)+1)
		for i := range rates {
			rates[i].X = float64(i) * step
		}

		for i := range h.Ops {
			if op := &h.Ops[i]; op.Outcome == o {
				rates[int(op.Return.Seconds()/step)].Y += 1 / step
			}
		}

		line, err := plotter.NewLine(rates)
		if err != nil {
			return err
		}

		line.Color = outcomeColors[o]
		line.StepStyle = plotter.PostStep
		p.Add(line)
	}

	p.Y.Tick.Marker = roundTicks(5)
	p.Y.Min = 0
	p.Y.Max = max(1, 1.05*p.Y.Max)
	return nil
}

// plotLeaders draws a bar for each period in which a node reported that it was the leader. The bars of
// a deposed leader and its successor can overlap.
func plotLeaders(p *plot.Plot, h *history.History, _ float64) error {
	const maxGap = time.Second // a longer gap between samples means that the node did not respond
	terms := map[string][]history.Interval{}
	leading := map[string]bool{}
	for _, s := range h.Samples {
		list := terms[s.Node]
		if n := len(list); s.Leader && leading[s.Node] && s.At-list[n-1].To < maxGap {
			list[n-1].To = s.At
		} else if s.Leader {
			list = append(list, history.Interval{From: s.At, To: s.At + 100*time.Millisecond})
		}
		terms[s.Node] = list
		leading[s.Node] = s.Leader
	}

	ticks := plot.ConstantTicks{}
	for row, id := range slices.Sorted(maps.Keys(terms)) {
		y := -float64(row)
		ticks = append(ticks, plot.Tick{Value: y, Label: fmt.Sprintf("%.6s", id)})
		for _, t := range terms[id] {
			bar, err := plotter.NewLine(plotter.XYs{{X: t.From.Seconds(), Y: y}, {X: t.To.Seconds(), Y: y}})
			if err != nil {
				return err
			}
			bar.Color = leaderColor
			bar.Width = 7
			p.Add(bar)
		}
	}

	p.Y.Tick.Marker = ticks
	p.Y.Min = 0.4 - float64(max(1, len(ticks)))
	p.Y.Max = 0.6
	return nil
}

// shading is a plot.Plotter for the periods in which faults were in effect.
type shading struct {
	faults  []history.Fault
	labeled bool
}

func (s shading) Plot(c draw.Canvas, p *plot.Plot) {
	x, _ := p.Transforms(&c)
	for _, f := range s.faults {
		band := c
		band.Min.X = x(f.From.Seconds())
		band.Max.X = max(x(f.To.Seconds()), band.Min.X+1.5) // an instantaneous fault must be visible
		s.Thumbnail(&band)
	}

	if !s.labeled || len(s.faults) > 20 {
		return
	}

	style := p.X.Tick.Label
	style.XAlign = draw.XLeft
	style.YAlign = draw.YTop
	for i := range s.faults {
		from := x(s.faults[i].From.Seconds()) + 2
		to := c.Max.X
		if i+1 < len(s.faults) {
			to = x(s.faults[i+1].From.Seconds())
		}
		actions := s.faults[i].Actions
		for _, label := range []string{strings.Join(actions, ", "), actions[0], strings.Fields(actions[0] + " ?")[0]} {
			if style.Width(label) < to-from {
				c.FillText(style, vg.Point{X: from, Y: c.Max.Y - 2}, label)
				break
			}
		}
	}
}

func (shading) Thumbnail(c *draw.Canvas) {
	c.SetColor(faultColor)
	c.Fill(c.Rectangle.Path())
}

var violationStyle = draw.LineStyle{Color: color.Black, Width: 1.2, Dashes: []vg.Length{4, 2}}

// violations is a plot.Plotter that marks the calls that are not linearizable.
type violations []history.Anomaly

func (v violations) Plot(c draw.Canvas, p *plot.Plot) {
	x, _ := p.Transforms(&c)
	for _, a := range v {
		c.StrokeLine2(violationStyle, x(a.At.Seconds()), c.Min.Y, x(a.At.Seconds()), c.Max.Y)
	}
}
