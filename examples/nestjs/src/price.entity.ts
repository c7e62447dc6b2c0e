import { Column, Entity, PrimaryColumn } from 'typeorm'

@Entity('prices')
export class Price {
  @PrimaryColumn('text')
  product!: string

  @Column('int')
  cents!: number
}
