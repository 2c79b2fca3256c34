package report

import (
	"cmp"
	"fmt"
	"image/color"
	"io"
	"math"
	"strings"

	"gonum.org/v1/plot"
	"gonum.org/v1/plot/font"
	"gonum.org/v1/plot/plotter"
	"gonum.org/v1/plot/vg"
	"gonum.org/v1/plot/vg/draw"
	"gonum.org/v1/plot/vg/vgsvg"
)

// Point is one point of a line. Failed is true if the system rejected the operation. A failed point
// is drawn as a cross, at a height of 1 if it has no Y.
type Point struct {
	X      float64
	Y      float64
	Failed bool
}

// Line is one system's points, from left to right.
type Line struct {
	Name   string
	Points []Point
}

// Chart is a line chart.
type Chart struct {
	Title  string
	XTitle string
	YTitle string
	LogX   bool
	LogY   bool
	Lines  []Line
	// XTicks, if not empty, replaces the default ticks of the x axis.
	XTicks plot.ConstantTicks
	// file is the chart's file name.
	file string
}

const chartWidth, chartHeight, legendWidth = 620, 315, 160

var colors = map[string]color.Color{
	"Stave":     color.RGBA{0x1f, 0x6f, 0xeb, 0xff},
	"etcd":      color.RGBA{0xd9, 0x82, 0x2b, 0xff},
	"ZooKeeper": color.RGBA{0x4c, 0x9f, 0x50, 0xff},
}

// WriteSVG draws the chart. A chart without points is labeled "not measured".
func (c Chart) WriteSVG(w io.Writer) error {
	p := plot.New()
	p.Title.Text = c.Title
	p.X.Label.Text = c.XTitle
	p.Y.Label.Text = c.YTitle
	sans := font.Font{Typeface: "Liberation", Variant: "Sans", Size: 10}
	p.X.Label.TextStyle.Font = sans
	p.Y.Label.TextStyle.Font = sans
	p.Legend.TextStyle.Font = sans
	p.X.Tick.Label.Font = sans
	p.Y.Tick.Label.Font = sans
	p.Title.TextStyle.Font = font.From(sans, 12)
	p.Title.Padding = 8
	p.Legend.Top = true
	p.Legend.Left = true
	p.Legend.Padding = 4
	p.Add(&plotter.Grid{Horizontal: draw.LineStyle{Color: color.Gray{0xdd}, Width: 0.5}})
	for _, l := range c.Lines {
		if err := l.addTo(p); err != nil {
			return fmt.Errorf("%s: %s: %w", c.Title, l.Name, err)
		}
	}

	dataMax := p.X.Max
	if math.IsInf(p.Y.Min, 1) {
		p.Title.Text += " (not measured)"
	} else {
		scale(&p.X, c.LogX)
		scale(&p.Y, c.LogY)
	}
	if len(c.XTicks) > 0 {
		p.X.Tick.Marker = c.XTicks
		p.X.Max = max(dataMax, c.XTicks[len(c.XTicks)-1].Value)
	}

	svg := vgsvg.New(chartWidth, chartHeight)
	all := draw.New(svg)
	all.SetColor(color.White)
	all.Fill(all.Rectangle.Path())
	area := draw.Crop(all, 6, -legendWidth, 6, -6)
	p.Legend.XOffs = p.DataCanvas(area).Size().X + 10
	p.Draw(area)
	var text strings.Builder
	if _, err := svg.WriteTo(&text); err != nil {
		return err
	}

	// Arial has the same metrics.
	_, err := io.WriteString(w, strings.ReplaceAll(text.String(), "Liberation Sans", "Liberation Sans,Arial,sans-serif"))
	return err
}

// scale extends a linear axis to 0, and a logarithmic axis to powers of ten.
func scale(a *plot.Axis, log bool) {
	if !log || a.Min <= 0 {
		a.Min = 0
		return
	}

	a.Scale = plot.LogScale{}
	a.Tick.Marker = plot.TickerFunc(func(low, high float64) []plot.Tick {
		ticks := plot.LogTicks{}.Ticks(low, high)
		for i, t := range ticks {
			if t.Label != "" && t.Value >= 1 {
				ticks[i].Label = Number(int(math.Round(t.Value)))
			}
		}
		return ticks
	})

	a.Min = math.Pow(10, math.Floor(math.Log10(a.Min)))
	a.Max = max(10*a.Min, math.Pow(10, math.Ceil(math.Log10(a.Max))))
}

func (l Line) addTo(p *plot.Plot) error {
	var measured, rejected plotter.XYs
	for _, point := range l.Points {
		if point.Failed {
			rejected = append(rejected, plotter.XY{X: point.X, Y: cmp.Or(point.Y, 1)})
		} else {
			measured = append(measured, plotter.XY{X: point.X, Y: point.Y})
		}
	}

	line, dots, err := plotter.NewLinePoints(measured)
	if err != nil {
		return err
	}

	crosses, err := plotter.NewScatter(rejected)
	if err != nil {
		return err
	}

	system, _, secondary := strings.Cut(l.Name, ",") // such as "Stave, one RPC each"
	line.Color = color.Gray{Y: 0x66}
	line.Width = 1.5
	if colors[system] != nil {
		line.Color = colors[system]
	}
	if secondary {
		line.Dashes = []vg.Length{5, 3}
	}

	dots.GlyphStyle = draw.GlyphStyle{Color: line.Color, Radius: 2.5, Shape: draw.CircleGlyph{}}
	crosses.GlyphStyle = draw.GlyphStyle{Color: line.Color, Radius: 5, Shape: draw.CrossGlyph{}}
	p.Add(line, dots, crosses)
	p.Legend.Add(l.Name, line)
	if len(rejected) > 0 {
		p.Legend.Add(l.Name+" rejected", crosses)
	}
	return nil
}
