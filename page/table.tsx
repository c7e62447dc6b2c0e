// A table whose cells keep their headings on a phone, where style.css stacks them and writes each heading above its cell.
import type { ComponentChildren } from 'preact'

type TableProps = { name: string; headings: readonly string[]; children: ComponentChildren }

export function Table({ name, headings, children }: TableProps) {
  const style = Object.fromEntries(headings.map((heading, i) => [`--heading-${i + 1}`, `"${heading}"`]))
  return (
    <table class={name} style={style}>
      <thead>
        <tr>
          {headings.map((heading) => (
            <th key={heading}>{heading}</th>
          ))}
        </tr>
      </thead>
      <tbody>{children}</tbody>
    </table>
  )
}
